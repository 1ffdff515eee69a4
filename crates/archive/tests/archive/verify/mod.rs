//! Verification, copying, repair and statistics of an archive.

mod copies;
mod damage;
mod fixture;
mod keys;
