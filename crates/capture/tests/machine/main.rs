//! Tests of the capture state machine: scripted scenarios and a randomised simulation.

mod simulated;
mod steps;
