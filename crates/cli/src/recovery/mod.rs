//! Recovery workflows.

pub(crate) mod check;
pub(crate) mod diagnose;
pub(crate) mod health_report;
pub(crate) mod member;
pub(crate) mod next_action;
pub(crate) mod participant;
pub(crate) mod reconfigure;
pub(crate) mod recover;
pub(crate) mod replace;
pub(crate) mod runbook;
#[cfg(test)]
mod test_host;
