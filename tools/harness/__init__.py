"""What the Python tools share: `checks` fail and wait, `processes` run commands and servers, and `members` run etcd."""
