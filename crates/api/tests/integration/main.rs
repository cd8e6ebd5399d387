//! The integration tests of `api`. They share one binary, which is faster to build than one for each file.

mod auth;
mod grpc_layer;
mod json;
mod keep_alive;
mod kv;
mod moving;
mod secure;
mod services;
mod support;
mod watch;
