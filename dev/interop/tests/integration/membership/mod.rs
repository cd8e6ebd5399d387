//! Tests membership changes in a running cluster.

mod changes;
mod random_changes;
