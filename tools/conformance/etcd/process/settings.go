package process

import (
	"crypto/tls"
	"fmt"
	"net"
	"reflect"
	"slices"
	"strings"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/server/v3/config"
	"go.etcd.io/etcd/server/v3/features"
)

// Settings is what the test framework has prepared for a member.
type Settings struct {
	config.ServerConfig
	ClientTLS       *transport.TLSInfo
	PeerTLS         *transport.TLSInfo
	ClientListeners []net.Listener
	PeerListeners   []net.Listener
}

// The Unix sockets on which a process listens. etcd wants their names to look like a host and a port.
type sockets struct {
	client  string
	peer    string
	control string // a client socket without TLS
}

func (s Settings) flags(listen sockets) []string {
	state := "existing"
	if s.NewCluster {
		state = "new"
	}

	// The framework also sets InitialCorruptCheck, but never runs that check.
	gates := fmt.Sprintf("LeaseCheckpoint=%v,LeaseCheckpointPersist=%v",
		s.ServerFeatureGate.Enabled(features.LeaseCheckpoint), s.ServerFeatureGate.Enabled(features.LeaseCheckpointPersist))

	flags := nonzeroFlags("--", map[string]any{
		"name":                           s.Name,
		"data-dir":                       s.DataDir,
		"listen-client-urls":             socketURL(listen.client, s.ClientTLS) + "," + socketURL(listen.control, nil),
		"listen-peer-urls":               socketURL(listen.peer, s.PeerTLS),
		"advertise-client-urls":          s.ClientURLs,
		"initial-advertise-peer-urls":    s.PeerURLs,
		"initial-cluster":                s.InitialPeerURLsMap,
		"initial-cluster-token":          s.InitialClusterToken,
		"initial-cluster-state":          state,
		"force-new-cluster":              s.ForceNewCluster,
		"strict-reconfig-check":          fmt.Sprint(s.StrictReconfigCheck),
		"max-learners":                   s.MaxLearners,
		"heartbeat-interval":             s.TickMs,
		"election-timeout":               s.ElectionTimeout().Milliseconds(),
		"quota-backend-bytes":            s.QuotaBackendBytes,
		"backend-batch-interval":         s.BackendBatchInterval,
		"max-txn-ops":                    s.MaxTxnOps,
		"max-request-bytes":              s.MaxRequestBytes,
		"snapshot-count":                 s.SnapshotCount,
		"snapshot-catchup-entries":       s.SnapshotCatchUpEntries,
		"auth-token":                     s.AuthToken,
		"bcrypt-cost":                    s.BcryptCost,
		"watch-progress-notify-interval": s.WatchProgressNotifyInterval,
		"corrupt-check-time":             s.CorruptCheckTime,
		"metrics":                        s.Metrics,
		"feature-gates":                  gates,
	})
	return slices.Concat(flags, tlsFlags("--", s.ClientTLS), tlsFlags("--peer-", s.PeerTLS), s.sharedTLSFlags())
}

func socketURL(socket string, security *transport.TLSInfo) string {
	if security == nil {
		return "unix://" + socket
	}
	return "unixs://" + socket
}

func tlsFlags(prefix string, info *transport.TLSInfo) []string {
	if info == nil {
		return nil
	}

	return nonzeroFlags(prefix, map[string]any{
		"cert-file":        info.CertFile,
		"key-file":         info.KeyFile,
		"client-cert-file": info.ClientCertFile,
		"client-key-file":  info.ClientKeyFile,
		"trusted-ca-file":  info.TrustedCAFile,
		"client-cert-auth": info.ClientCertAuth,
	})
}

// sharedTLSFlags returns the flags that apply to both ports. The tests set them only for clients.
func (s Settings) sharedTLSFlags() []string {
	if s.ClientTLS == nil {
		return nil
	}

	var suites []string
	for _, id := range s.ClientTLS.CipherSuites {
		suites = append(suites, tls.CipherSuiteName(id))
	}

	versions := map[uint16]string{tls.VersionTLS12: "TLS1.2", tls.VersionTLS13: "TLS1.3"}
	return nonzeroFlags("--", map[string]any{
		"cipher-suites":   strings.Join(suites, ","),
		"tls-min-version": versions[s.ClientTLS.MinVersion],
		"tls-max-version": versions[s.ClientTLS.MaxVersion],
	})
}

// nonzeroFlags leaves out zero values, with which the framework asks for the default.
func nonzeroFlags(prefix string, values map[string]any) (flags []string) {
	for name, value := range values {
		if !reflect.ValueOf(value).IsZero() {
			flags = append(flags, fmt.Sprintf("%s%s=%v", prefix, name, value))
		}
	}
	return flags
}
