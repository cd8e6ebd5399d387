//! The integration tests of `auth`. They share one binary, which is faster to build than one for each file.

mod rules;
mod tokens;
