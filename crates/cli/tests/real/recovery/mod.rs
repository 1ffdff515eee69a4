//! Tests of health checks, diagnosis and recovery against real clusters.

mod all_members;
mod check;
mod compaction;
mod deployments;
mod doctor;
mod emptied;
mod harness;
mod journal;
mod learners;
mod lies;
mod membership;
mod one_command;
mod outcomes;
mod over_ssh;
mod owners;
mod preconditions;
mod reconfigure;
mod recover;
mod replace;
mod restore_job;
mod restored;
mod scene;
mod starts;
mod topology;
mod unattended;
mod wal;
