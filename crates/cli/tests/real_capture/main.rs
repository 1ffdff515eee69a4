//! `rekindle capture` against real servers: every revision that came comes back, whatever was killed. And looking
//! into what it has written, and into everything else that has keys.

mod api_server;
mod clusters;
mod compactions;
mod equality;
mod faults;
mod following;
mod harness;
mod hostile;
mod lies;
mod looking;
mod others;
mod put_back;
mod rollback;
mod users;
mod workload;
