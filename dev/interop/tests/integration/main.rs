//! The integration tests of `interop`. They share one binary, which is faster to build than one for each file.
//!
//! Each module holds the tests of one feature, except `support`, which has shared helpers.

mod auth;
mod backup;
mod bootstrap;
mod call_endings;
mod client_faults;
mod client_library;
mod clients;
mod console;
mod corruption;
mod differential;
mod disaster_recovery;
mod doctor;
mod etcdctl;
mod etcdutl;
mod failover;
mod faults;
mod gateway;
mod guides;
mod health_checks;
mod identity;
mod membership;
mod memory;
mod migration;
mod observability;
mod operating_system;
mod play;
mod prefix_quotas;
mod proxies;
mod replication;
mod space;
mod support;
mod undo;
mod user_scripts;
