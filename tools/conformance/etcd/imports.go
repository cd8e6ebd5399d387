// Package etcd pins the packages whose tests `cargo xtask etcd-e2e` runs.
package etcd

import (
	_ "go.etcd.io/etcd/tests/v3/common"
	_ "go.etcd.io/etcd/tests/v3/e2e"
)
