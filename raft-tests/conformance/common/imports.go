// Package common keeps the modules that etcd's `common` test suite needs in go.mod and go.sum.
// `cargo xtask conformance common` compiles the suite itself from the module cache.
package common

import (
	_ "go.etcd.io/etcd/tests/v3/common"
	_ "go.etcd.io/etcd/tests/v3/framework"
)
