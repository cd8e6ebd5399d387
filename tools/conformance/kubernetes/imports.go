// Package kubernetes pins the packages whose tests `cargo xtask kubernetes-storage` runs.
package kubernetes

import (
	_ "k8s.io/apiserver/pkg/storage/cacher"
	_ "k8s.io/apiserver/pkg/storage/cacher/delegator"
	_ "k8s.io/apiserver/pkg/storage/etcd3"
	_ "k8s.io/apiserver/pkg/storage/etcd3/testing"
)
