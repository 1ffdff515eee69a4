//! Tests of the capture state machine: scripted scenarios and a randomised simulation.

mod hashes;
mod simulated;
mod steps;
