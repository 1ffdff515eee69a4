//! Tests of the captured log: the writer's claim, the journal, and base backups that are compared
//! with the log.

mod backlog;
mod bases;
mod changed;
mod damaged;
mod following;
mod forgotten;
mod forks;
mod give_up;
mod journal;
mod large;
mod lost;
mod merging;
mod restarts;
mod rollback;
mod turns;
mod unnoticed;
mod witnesses;
