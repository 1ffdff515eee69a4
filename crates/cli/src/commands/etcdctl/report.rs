//! Prints a result in etcdctl's four formats.

use crate::args::OutputArgs;
use crate::output;
use crate::output::Format;
use clap::Args as ClapArgs;
use rekindle_client::Header;
use rekindle_ops::error::Failure;
use rekindle_ops::options::ConnectOptions;
use rekindle_ops::text;
use rekindle_os::text::escape_controls;
use serde_json::{Value, json};
use std::fmt::{Display, Write};

/// The flags of every command that queries a cluster.
#[derive(Debug, ClapArgs)]
pub(crate) struct QueryArgs {
    /// Print member and cluster IDs in hexadecimal in JSON and fields output.
    #[arg(long)]
    pub hex: bool,
    #[command(flatten)]
    pub connect: ConnectOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

impl QueryArgs {
    /// The output format. The default is etcdctl's.
    pub(super) fn format(&self) -> Format {
        self.output.format_or(Format::Simple)
    }
}

/// A result under construction.
pub(super) struct EtcdctlReport {
    hex: bool,
    columns: &'static [&'static str],
    pub rows: Vec<Vec<String>>,
    /// The lines of the simple format, if they are not the rows joined by commas.
    pub simple: Option<Vec<String>>,
    fields: String,
}

impl EtcdctlReport {
    pub(super) fn new(args: &QueryArgs, columns: &'static [&'static str]) -> Self {
        Self { hex: args.hex, columns, rows: Vec::new(), simple: None, fields: String::new() }
    }

    /// A member or cluster ID as a JSON value.
    pub(super) fn id_json(&self, id: u64) -> Value {
        if self.hex { format!("{id:x}").into() } else { id.into() }
    }

    pub(super) fn add_field(&mut self, name: &str, value: impl Display) {
        let _ = writeln!(self.fields, "\"{name}\" : {value}");
    }

    pub(super) fn add_quoted_field(&mut self, name: &str, text: &str) {
        self.add_field(name, Value::from(text));
    }

    pub(super) fn add_id_field(&mut self, name: &str, id: u64) {
        self.add_field(name, if self.hex { format!("{id:x}") } else { id.to_string() });
    }

    /// Ends the fields of one member or endpoint.
    pub(super) fn end_fields(&mut self) {
        self.fields.push('\n');
    }

    /// Adds a response header to the fields, and returns its JSON.
    pub(super) fn add_header(&mut self, header: Header) -> Value {
        self.add_id_field("ClusterID", header.cluster_id);
        self.add_id_field("MemberID", header.member_id);
        if header.revision != 0 {
            self.add_field("Revision", header.revision);
        }
        self.add_field("RaftTerm", header.raft_term);
        without_defaults(json!({
            "cluster_id": self.id_json(header.cluster_id), "member_id": self.id_json(header.member_id),
            "revision": header.revision, "raft_term": header.raft_term,
        }))
    }

    pub(super) fn print(self, format: Format, json: &Value) -> Result<(), Failure> {
        let escape_row =
            |row: &Vec<String>| row.iter().map(|cell| escape_controls(cell).into_owned()).collect();
        let rows: Vec<Vec<String>> = self.rows.iter().map(escape_row).collect();
        output::print(&match format {
            Format::Json => return output::print_json(&format!("{json}\n")),
            Format::Fields => self.fields,
            Format::Table => text::table(self.columns, &rows),
            Format::Simple => {
                let joined = || rows.iter().map(|row| row.join(", ")).collect();
                self.simple
                    .unwrap_or_else(joined)
                    .iter()
                    .map(|line| format!("{}\n", escape_controls(line)))
                    .collect()
            }
        })
    }
}

/// Removes zero, false and empty values from an object, as etcd's JSON does.
pub(super) fn without_defaults(mut object: Value) -> Value {
    let defaults = [json!(0), json!(false), json!(""), json!([])];
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|_, value| !defaults.contains(value));
    }
    object
}
