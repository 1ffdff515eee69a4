//! The commands. Each defines its flags, calls a workflow and prints the result.

pub(crate) mod agent;
pub(crate) mod archive;
pub(crate) mod browse;
pub(crate) mod capture;
pub(crate) mod check;
pub(crate) mod convert;
pub(crate) mod defragment;
pub(crate) mod etcdctl;
pub(crate) mod hashkv;
pub(crate) mod host_files;
pub(crate) mod operator;
pub(crate) mod prune_snapshots;
pub(crate) mod records;
pub(crate) mod status;
pub(crate) mod top;
