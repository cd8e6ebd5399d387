//! Tests that clusters replicate writes, and that members catch up.

mod catch_up;
mod clusters;
mod mutated_requests;
