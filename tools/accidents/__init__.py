"""The accident test, which tools/check-accidents runs.

A seed gives a `case`. A `workload` (`plain` or `kubernetes`) has an accident between ordinary writes, and `evidence`
decides which record of it is left. The `user` follows what the commands print. The `model` then judges the result
from the `journal`, a watch of all keys that the commands never see.

Plain keys share their prefix with live `locks`, which change hands during a wrong deployment, as does a Lease object.

Each Kubernetes accident has a Helm release, and some happen amid 200 deletions in another namespace. After the undo,
`helm upgrade` must succeed if the sources had the whole accident. The API server's authorizer must know every
RoleBinding. A client-go informer, whose watch ends after every two events, must know every ConfigMap. CI passes
`--no-informer`, which saves compiling client-go.

From seed 200 on, one user in five presses Ctrl-C, and continues after a compaction. Two in five are late, and have only
a WAL that the member has begun to purge. With plain keys, that WAL has eleven failed writes, of which one cannot be
recognised. The report counts the values that came back, the wrong ones, and the keys that returned although they were
deleted on purpose.
"""
