//! The integration tests of `tls`. They share one binary, which is faster to build than one for each file.

mod handshakes;
mod openssl_files;
