//! The log as it is followed: whose turn it is to write it, what the journal keeps of it, and bases that
//! are compared with it.

mod bases;
mod changed;
mod damaged;
mod following;
mod forgotten;
mod forks;
mod journal;
mod large;
mod lost;
mod merging;
mod rollback;
mod turns;
mod unnoticed;
mod witnesses;
