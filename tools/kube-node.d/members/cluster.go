package main

import (
	"context"
	"slices"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const version = "3.7.1"

// cluster is what its members agree on.
type cluster struct {
	lock    sync.Mutex
	members []*pb.Member
	leader  uint64
	last    uint64 // of all ids
}

// begin makes a cluster of one.
func begin(url string) *cluster {
	return &cluster{members: []*pb.Member{{ID: 1, PeerURLs: []string{url}}}, leader: 1, last: 1}
}

// member answers for one of them.
type member struct {
	pb.UnimplementedMaintenanceServer
	pb.UnimplementedClusterServer
	pb.UnimplementedKVServer
	pb.UnimplementedAuthServer
	*cluster
	url string
}

// self is nil if it is no member yet, or no more.
func (m member) self() *pb.Member {
	for _, member := range m.members {
		if member.PeerURLs[0] == m.url {
			return member
		}
	}
	return nil
}

func (m member) header() *pb.ResponseHeader {
	return &pb.ResponseHeader{ClusterId: 1, MemberId: m.self().GetID(), Revision: 1, RaftTerm: 2}
}

func (m member) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	m.lock.Lock()
	defer m.lock.Unlock()
	if m.self() == nil {
		return nil, status.Error(codes.Unavailable, "etcdserver: server stopped")
	}
	return &pb.StatusResponse{Header: m.header(), Version: version, StorageVersion: "3.7.0", Leader: m.leader, IsLearner: m.self().IsLearner, RaftIndex: 9}, nil
}

// Range answers the read of the operator's health check.
func (m member) Range(context.Context, *pb.RangeRequest) (*pb.RangeResponse, error) {
	m.lock.Lock()
	defer m.lock.Unlock()
	return &pb.RangeResponse{Header: m.header()}, nil
}

// AuthStatus answers the health check's test entry.
func (m member) AuthStatus(context.Context, *pb.AuthStatusRequest) (*pb.AuthStatusResponse, error) {
	m.lock.Lock()
	defer m.lock.Unlock()
	return &pb.AuthStatusResponse{Header: m.header()}, nil
}

func (m member) MoveLeader(_ context.Context, request *pb.MoveLeaderRequest) (*pb.MoveLeaderResponse, error) {
	m.lock.Lock()
	defer m.lock.Unlock()
	m.leader = request.TargetID
	return &pb.MoveLeaderResponse{Header: m.header()}, nil
}

func (m member) MemberList(context.Context, *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	m.lock.Lock()
	defer m.lock.Unlock()
	return &pb.MemberListResponse{Header: m.header(), Members: m.copies()}, nil
}

func (m member) MemberAdd(_ context.Context, request *pb.MemberAddRequest) (*pb.MemberAddResponse, error) {
	m.lock.Lock()
	defer m.lock.Unlock()
	m.last++
	added := &pb.Member{ID: m.last, PeerURLs: request.PeerURLs, IsLearner: request.IsLearner}
	m.members = append(m.members, added)
	return &pb.MemberAddResponse{Header: m.header(), Member: added, Members: m.copies()}, nil
}

func (m member) MemberPromote(_ context.Context, request *pb.MemberPromoteRequest) (*pb.MemberPromoteResponse, error) {
	m.lock.Lock()
	defer m.lock.Unlock()
	for i, member := range m.members {
		if member.ID == request.ID {
			m.members[i] = &pb.Member{ID: member.ID, PeerURLs: member.PeerURLs}
		}
	}
	return &pb.MemberPromoteResponse{Header: m.header(), Members: m.copies()}, nil
}

func (m member) MemberRemove(_ context.Context, request *pb.MemberRemoveRequest) (*pb.MemberRemoveResponse, error) {
	m.lock.Lock()
	defer m.lock.Unlock()
	m.members = slices.DeleteFunc(m.members, func(member *pb.Member) bool { return member.ID == request.ID })
	return &pb.MemberRemoveResponse{Header: m.header(), Members: m.copies()}, nil
}

// copies are for answers, which are written without the lock. A member itself never changes.
func (m member) copies() []*pb.Member {
	return slices.Clone(m.members)
}
