//! The ways in which distributions and guides run etcd as a systemd unit.

/// etcd's flags, by name without dashes.
pub type Settings = Vec<(&'static str, String)>;

/// The directory of kubespray's certificates.
pub const CERTIFICATES: &str = "/etc/ssl/etcd/ssl";

/// One row of the support matrix in docs/deployments.md.
pub struct Layout {
    pub name: &'static str,
    /// The user that runs etcd.
    pub user: &'static str,
    pub data_dir: &'static str,
    /// Whether clients need a certificate from [`CERTIFICATES`].
    pub has_tls: bool,
    /// The unit's `[Service]` lines that start etcd.
    pub service: &'static str,
    /// The file that holds etcd's settings.
    pub settings_file: &'static str,
    /// Renders the settings file.
    pub render: fn(&Settings) -> String,
}

pub const LAYOUTS: [Layout; 5] = [
    Layout {
        name: "kubespray",
        user: "root",
        data_dir: "/var/lib/etcd",
        has_tls: true,
        service: "Type=notify\nEnvironmentFile=/etc/etcd.env\nExecStart=/usr/local/bin/etcd\nNotifyAccess=all",
        settings_file: "/etc/etcd.env",
        render: kubespray_variables,
    },
    Layout {
        name: "Debian",
        user: "etcd",
        data_dir: "/var/lib/etcd/default",
        has_tls: false,
        service: "Type=notify\nEnvironment=DAEMON_ARGS=\nEnvironment=ETCD_NAME=%H\n\
                  Environment=ETCD_DATA_DIR=/var/lib/etcd/default\nEnvironmentFile=-/etc/default/%p\n\
                  PermissionsStartOnly=true\nExecStart=/usr/local/bin/etcd $DAEMON_ARGS",
        settings_file: "/etc/default/etcd",
        render: |settings| variables(settings.iter().filter(|(flag, _)| *flag != "data-dir")),
    },
    Layout {
        name: "sh -c",
        user: "etcd",
        data_dir: "/var/lib/etcd",
        has_tls: false,
        service: "Type=notify\nWorkingDirectory=/var/lib/etcd\nEnvironmentFile=-/etc/etcd/etcd.conf\n\
                  ExecStart=/bin/bash -c \"GOMAXPROCS=$(nproc) /usr/local/bin/etcd\"",
        settings_file: "/etc/etcd/etcd.conf",
        render: |settings| variables(settings.iter()),
    },
    Layout {
        name: "script",
        user: "etcd",
        data_dir: "/var/lib/etcd",
        has_tls: false,
        service: "Type=notify\nExecStart=/usr/local/bin/start-etcd",
        settings_file: "/usr/local/bin/start-etcd",
        render: script,
    },
    Layout {
        name: "config file",
        user: "etcd",
        data_dir: "/var/lib/etcd",
        has_tls: false,
        service: "Type=notify\nExecStart=/usr/local/bin/etcd --config-file /etc/etcd/etcd.yml",
        settings_file: "/etc/etcd/etcd.yml",
        render: |settings| {
            settings.iter().map(|(flag, value)| format!("{flag}: '{value}'\n")).collect()
        },
    },
];

fn variables<'a>(settings: impl Iterator<Item = &'a (&'static str, String)>) -> String {
    let name = |flag: &str| flag.to_uppercase().replace('-', "_");
    settings.map(|(flag, value)| format!("ETCD_{}=\"{value}\"\n", name(flag))).collect()
}

fn kubespray_variables(settings: &Settings) -> String {
    let url = settings.iter().find(|(flag, _)| *flag == "advertise-client-urls");
    format!(
        "# Environment file for etcd\n{}\n# CLI settings\nETCDCTL_ENDPOINTS={}\nETCDCTL_CACERT={CERTIFICATES}/ca.pem\n\
         ETCDCTL_CERT={CERTIFICATES}/admin.pem\nETCDCTL_KEY={CERTIFICATES}/admin-key.pem\n",
        variables(settings.iter()),
        url.map_or("", |(_, url)| url),
    )
}

fn script(settings: &Settings) -> String {
    let flags: String =
        settings.iter().map(|(flag, value)| format!(" \\\n  --{flag} \"{value}\"")).collect();
    format!("#!/bin/sh\nset -e\nexec /usr/local/bin/etcd{flags}\n")
}
