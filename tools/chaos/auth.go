package main

// Authentication with JWTs, which stay valid when a member restarts. Keys, watches and leases are used by an ordinary
// user, so that its permissions are checked.

import (
	"context"
	"errors"
	"regexp"
	"sync"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/credentials"
)

const (
	rootUser     = "root"
	ordinaryUser = "app"
	password     = "chaos"
	tokenKeyFile = "/run/token.key"
)

var (
	tokens          sync.Map // by user
	ordinaryMethods = regexp.MustCompile(`/(Range|Put|DeleteRange|Txn|Watch|Lease\w+)$`)
)

// tokenCredentials replaces the client library's login, which needs a running member when the client is created.
type tokenCredentials struct{}

func (tokenCredentials) RequireTransportSecurity() bool { return false }

func (tokenCredentials) GetRequestMetadata(c context.Context, _ ...string) (map[string]string, error) {
	user := rootUser
	if request, _ := credentials.RequestInfoFromContext(c); ordinaryMethods.MatchString(request.Method) {
		user = ordinaryUser
	}

	if token, ok := tokens.Load(user); ok {
		return map[string]string{rpctypes.TokenFieldNameGRPC: token.(string)}, nil
	}
	return nil, nil
}

func authFlags() []string {
	if !conditions.auth {
		return nil
	}
	return []string{"--bcrypt-cost=4", "--auth-token=jwt,sign-method=ES256,ttl=1000h,priv-key=" + tokenKeyFile}
}

func enableAuth() {
	client := anyMember().client
	for _, name := range []string{rootUser, ordinaryUser} {
		changeAuth(func(c ctx) (any, error) { return client.UserAdd(c, name, password) })
		changeAuth(func(c ctx) (any, error) { return client.RoleAdd(c, name) })
		changeAuth(func(c ctx) (any, error) { return client.UserGrantRole(c, name, name) })
	}
	changeAuth(func(c ctx) (any, error) {
		return client.RoleGrantPermission(c, ordinaryUser, "\x00", "\x00", clientv3.PermissionType(clientv3.PermReadWrite))
	})

	until("a login", func() error {
		// A repetition is refused if the first request took effect, so only the logins tell.
		client.AuthEnable(within(requestTimeout))
		return errors.Join(logIn(client, ordinaryUser), logIn(client, rootUser))
	})
}

func changeAuth(request func(ctx) (any, error)) {
	until("a change of users or roles", func() error {
		_, err := request(within(requestTimeout))
		if errors.Is(err, rpctypes.ErrUserAlreadyExist) || errors.Is(err, rpctypes.ErrRoleAlreadyExist) {
			return nil
		}
		return err
	})
}

func logIn(client *clientv3.Client, user string) error {
	r, err := client.Authenticate(within(requestTimeout), user, password)
	if err == nil {
		tokens.Store(user, r.Token)
	}
	return err
}
