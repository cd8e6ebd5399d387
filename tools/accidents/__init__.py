"""The accident test, which tools/check-accidents runs.

A seed gives a `case`. A `workload` (`plain` or `kubernetes`) has an accident between ordinary writes, and `evidence`
decides which record of it is left. The `user` follows what the commands print. The `model` then judges the result
from the `journal`, a watch of all keys that the commands never see.
"""
