//! The integration tests of `backend`. They share one binary, which is faster to build than one for each file.

mod crash;
mod damage;
mod shrink;
mod space;
