//! Finding out how real clusters are.

mod check;
mod compaction;
mod doctor;
mod harness;
mod lies;
mod reconfigure;
mod recover;
mod replace;
mod scene;
mod unattended;
