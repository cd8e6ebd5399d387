//! Tests the memory use of a member: its limit, overload, and the release of unused memory.

mod limit;
mod overload;
mod release;
