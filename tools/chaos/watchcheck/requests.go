package main

// The messages that a client sends on a watch stream.

import pb "go.etcd.io/etcd/api/v3/etcdserverpb"

func createRequest(id int64, w *watcher) *pb.WatchRequest {
	create := &pb.WatchCreateRequest{
		WatchId:        id,
		Key:            []byte(w.keys.key),
		RangeEnd:       []byte(w.keys.end),
		StartRevision:  w.start,
		PrevKv:         w.prevKV,
		Fragment:       w.fragment,
		ProgressNotify: w.progressNotify,
	}
	if w.noPut {
		create.Filters = append(create.Filters, pb.WatchCreateRequest_NOPUT)
	}
	if w.noDelete {
		create.Filters = append(create.Filters, pb.WatchCreateRequest_NODELETE)
	}
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
}

func cancelRequest(id int64) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}}}
}

func progressRequest() *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}
}
