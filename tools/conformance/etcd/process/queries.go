package process

// What the tests read from an embedded server's memory is requested over the control socket.

import (
	"context"
	"encoding/json"
	"net"
	"net/http"
	"time"

	"github.com/coreos/go-semver/semver"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/version"
	"go.etcd.io/etcd/client/pkg/v3/types"
)

const queryTimeout = 2 * time.Second

// status returns nil if the member does not answer.
func (s *Server) status() *pb.StatusResponse {
	// The framework polls without a pause.
	time.Sleep(time.Millisecond)

	c, cancel := context.WithTimeout(s.running, queryTimeout)
	defer cancel()
	response, _ := pb.NewMaintenanceClient(s.control).Status(c, &pb.StatusRequest{})
	return response
}

func (s *Server) Lead() uint64     { return s.status().GetLeader() }
func (s *Server) Leader() types.ID { return types.ID(s.Lead()) }

func (s *Server) Alarm(c context.Context, request *pb.AlarmRequest) (*pb.AlarmResponse, error) {
	return pb.NewMaintenanceClient(s.control).Alarm(c, request)
}

// ClusterVersion returns nil until the version is decided.
func (s *Server) ClusterVersion() *semver.Version {
	dial := func(c context.Context, _, socket string) (net.Conn, error) { return s.dial(c, socket) }
	client := http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}, Timeout: queryTimeout}
	response, err := client.Get("http://" + s.sockets.control + "/version")
	if err != nil {
		return nil
	}
	defer response.Body.Close()

	var versions version.Versions
	if json.NewDecoder(response.Body).Decode(&versions) != nil {
		return nil
	}
	decided, _ := semver.NewVersion(versions.Cluster)
	return decided
}
