//! Finding out how real clusters are.

mod check;
mod compaction;
mod doctor;
mod harness;
mod learners;
mod lies;
mod reconfigure;
mod recover;
mod replace;
mod scene;
mod starts;
mod unattended;
