//! Validates what the configuration's types cannot express: related keys, value ranges and harmful
//! settings.

use crate::drill_probe::Probe;
use crate::error::ConfigError;
use crate::schedule::Schedule;
use crate::units::is_dated;
use crate::{
    ACCEPTABLE_WARNINGS, Archive, Cluster, Config, Drill, Http, Keep, LocalMember, Secret,
    Snapshots, Webhook, WebhookFormat, aliases, fill_pattern, parse_date_from_name,
};
use jiff::Timestamp;
use rekindle_archive::Location;
use rekindle_archive::format::files::is_valid_host;
use rekindle_client::Endpoint;
use std::collections::BTreeSet;
use std::time::Duration;

/// Maximum length of a cluster or job name.
const NAME_MAX: usize = 63;
/// Minimum length of an access token. A shorter one could be guessed.
pub(super) const TOKEN_MIN: usize = 16;
/// Minimum interval between repeated notifications of an alert.
const REPEAT_INTERVAL_MIN: Duration = Duration::from_secs(60);
const MISSED_RUNS_MAX: u32 = 1000;
/// Minimum interval between base backups. etcd copies its entire database for each.
const BASE_INTERVAL_MIN: Duration = Duration::from_secs(60);

/// Returns every error in a parsed configuration. Key paths use the current key names.
pub(super) fn validate(config: &Config) -> Vec<ConfigError> {
    let mut check = Validator { errors: Vec::new() };
    check.config(config);
    check.errors
}

/// Two timestamps that differ in every date and time field.
const SAMPLE_TIMES: [Timestamp; 2] = [Timestamp::UNIX_EPOCH, Timestamp::constant(1_000_000_001, 0)];

struct Validator {
    errors: Vec<ConfigError>,
}

impl Validator {
    fn reject(&mut self, path: &str, message: impl Into<String>) {
        self.errors.push(ConfigError {
            path: path.to_owned(),
            line: None,
            message: message.into(),
        });
    }

    fn config(&mut self, config: &Config) {
        if let Err(message) = config.listen() {
            self.reject("listen", message);
        }
        self.http(&config.http);
        if !config.state.is_absolute() {
            self.reject("stateDir", "must be an absolute path");
        }
        match config.alarms.missed_runs {
            0 => self.reject("alerts.missedRuns", "must be at least 1"),
            1..=MISSED_RUNS_MAX => {}
            _ => self.reject("alerts.missedRuns", format!("must be at most {MISSED_RUNS_MAX}")),
        }
        if config.alarms.repeat.0 < REPEAT_INTERVAL_MIN {
            self.reject("alerts.repeatInterval", "must be at least 1m");
        }
        for (number, name) in config.alarms.accept.iter().enumerate() {
            if !ACCEPTABLE_WARNINGS.contains(&name.as_str()) {
                let message = format!(
                    "cannot turn off {name:?}. Check the spelling. You can turn off only these warnings: {}",
                    ACCEPTABLE_WARNINGS.join(", ")
                );
                self.reject(&format!("alerts.accept[{number}]"), message);
            }
        }
        if config.heartbeat.as_ref().is_some_and(|it| it.every.0 < Duration::from_secs(1)) {
            self.reject("heartbeat.interval", "must be at least 1s");
        }
        self.webhooks(&config.webhooks);
        if let Some(heartbeat) = &config.heartbeat {
            self.url("heartbeat.url", &heartbeat.url);
        }
        if config.clusters.is_empty() {
            self.reject("clusters", "at least one cluster is required");
        }
        let mut names = BTreeSet::new();
        for (number, cluster) in config.clusters.iter().enumerate() {
            let at = format!("clusters[{number}]");
            self.name(&format!("{at}.name"), &cluster.name, &mut names);
            self.cluster(&at, cluster);
        }
    }

    fn webhooks(&mut self, webhooks: &[Webhook]) {
        let mut names = BTreeSet::new();
        for (number, webhook) in webhooks.iter().enumerate() {
            let at = format!("webhooks[{number}]");
            self.url(&format!("{at}.url"), &webhook.url);
            if let Some(name) = &webhook.name {
                self.name(&format!("{at}.name"), name, &mut names);
            }
            match (webhook.format == WebhookFormat::Pagerduty, &webhook.routing_key) {
                (true, None) => self.reject(
                    &at,
                    "the pagerduty format requires routingKey: set it to the integration key",
                ),
                (false, Some(_)) => self.reject(
                    &format!("{at}.routingKey"),
                    "routingKey requires the pagerduty format: set `format: pagerduty`",
                ),
                _ => {}
            }
        }
    }

    fn http(&mut self, http: &Http) {
        let mut names = BTreeSet::new();
        for (number, access) in http.access.iter().enumerate() {
            let at = format!("http.access[{number}]");
            self.name(&format!("{at}.name"), &access.name, &mut names);
            match (&access.token, &access.certificate) {
                (None, None) => {
                    self.reject(
                        &at,
                        "no credentials are set for this user: set token or certificate",
                    );
                }
                (_, Some(_)) if http.tls.as_ref().is_none_or(|tls| tls.client_ca.is_none()) => {
                    let message = "client certificates require http.tls.clientCa: set it to the CA that \
                         signs them";
                    self.reject(&format!("{at}.certificate"), message);
                }
                _ => {}
            }
            let literal = access.token.as_ref().and_then(Secret::literal);
            if literal.is_some_and(|token| token.len() < TOKEN_MIN) {
                let message = format!(
                    "the token must have at least {TOKEN_MIN} characters: generate one with \
                     openssl rand -hex 32"
                );
                self.reject(&format!("{at}.token"), message);
            }
        }
    }

    fn health_check(&mut self, at: &str, cluster: &Cluster) {
        let check = &cluster.check;
        if check.every.0 < Duration::from_secs(1) {
            self.reject(&format!("{at}.interval"), "must be at least 1s");
        }
        if check.fails_after == 0 || check.well_after == 0 {
            self.reject(at, "the failure threshold and the success threshold must be at least 1");
        }
        let has_member = cluster.member.is_some() || cluster.names_local_etcd();
        if check.repair && !(check.enabled && has_member) {
            let message = "automatic repair requires health checks and a local etcd member: set `member` or \
                 `manifest`, and do not set `healthCheck.enabled` to false";
            self.reject(&format!("{at}.autoRepair"), message);
        }
        if check.repair && cluster.archives.is_empty() {
            let message = "automatic repair requires an archive, because the agents coordinate through it: \
                 add an archive to `archives`";
            self.reject(&format!("{at}.autoRepair"), message);
        }
    }

    fn url(&mut self, at: &str, url: &Secret) {
        if let Some(text) = url.literal()
            && !["http://", "https://"].iter().any(|scheme| text.starts_with(scheme))
        {
            self.reject(at, "the URL must start with https:// or http://");
        }
    }

    fn name<'a>(&mut self, at: &str, name: &'a str, names: &mut BTreeSet<&'a str>) {
        let is_plain =
            |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        if name.is_empty() || name.len() > NAME_MAX || !name.bytes().all(is_plain) {
            let message = format!(
                "invalid name \"{name}\": use up to {NAME_MAX} lower-case letters, digits and \
                 hyphens"
            );
            self.reject(at, message);
        } else if !names.insert(name) {
            self.reject(at, format!("duplicate name {name}: give each entry a different name"));
        }
    }

    fn cluster(&mut self, at: &str, cluster: &Cluster) {
        self.connection(at, cluster);
        if cluster.paused.as_ref().is_some_and(|why| why.trim().is_empty()) {
            let message = "the reason for the pause is empty: write a reason, or remove `paused`";
            self.reject(&format!("{at}.paused"), message);
        }
        if cluster.archives.is_empty() && cluster.snapshots.is_empty() {
            self.reject(
                at,
                "no backups are configured for this cluster: add `archives` or `snapshots`",
            );
        }
        let (mut places, mut names) = (BTreeSet::new(), BTreeSet::new());
        for (number, archive) in cluster.archives.iter().enumerate() {
            let at = format!("{at}.archives[{number}]");
            self.name(&format!("{at}.name"), &archive.name, &mut names);
            if !places.insert(canonical_location(&archive.place)) {
                self.reject(
                    &format!("{at}.url"),
                    format!("archive {} is listed twice", archive.place),
                );
            }
            self.archive(&at, archive);
        }
        self.capture(&format!("{at}.capture"), cluster);
        self.health_check(&format!("{at}.healthCheck"), cluster);
        let auto_recovery = cluster.auto_recovery.iter().flat_map(|it| it.validate(cluster));
        for (field, message) in auto_recovery {
            self.reject(&format!("{at}.autoRecovery{field}"), message);
        }
        if let Some(defragment) = &cluster.defragment {
            let at = format!("{at}.defragment");
            let zone = defragment.time_zone.as_deref();
            self.schedule(&format!("{at}.schedule"), &defragment.schedule, zone);
            if defragment.free_percent > 100 {
                self.reject(&format!("{at}.freePercent"), "must be at most 100");
            }
        }
        let (mut names, mut files) = (BTreeSet::new(), BTreeSet::new());
        for (number, job) in cluster.snapshots.iter().enumerate() {
            let at = format!("{at}.snapshots[{number}]");
            self.name(&format!("{at}.name"), &job.name, &mut names);
            self.snapshots(&at, job);
            for (number, to) in job.to.iter().enumerate() {
                let at = format!("{at}.destinations[{number}]");
                if !files.insert(canonical_location(to)) {
                    self.reject(&at, format!("snapshot destination {to} is listed twice"));
                }
                if places.contains(&canonical_location(to)) {
                    let message = "is an archive, not a snapshot file: use capture.baseBackupSchedule to \
                         schedule its backups";
                    self.reject(&at, format!("{to} {message}"));
                }
                let is_in = |place: &String| to.starts_with(&format!("{place}/"));
                if let Some(place) = places.iter().find(|place| is_in(place)) {
                    self.reject(
                        &at,
                        format!(
                            "the snapshot destination is inside archive {place}: choose a \
                             location outside the archive"
                        ),
                    );
                }
            }
        }
    }

    fn connection(&mut self, at: &str, cluster: &Cluster) {
        if cluster.endpoints.is_empty() && !cluster.names_local_etcd() {
            self.reject(
                at,
                "no etcd endpoint is configured: set `endpoints`, or set `manifest` to the path \
                 of etcd's static pod manifest, or set `localEtcd` to `auto`",
            );
        }
        if cluster.manifest.is_some() && cluster.local_etcd.is_some() {
            self.reject(&format!("{at}.localEtcd"), "cannot be combined with `manifest`");
        }
        for (number, endpoint) in cluster.endpoints.iter().enumerate() {
            let at = format!("{at}.endpoints[{number}]");
            match Endpoint::parse(endpoint, false) {
                Err(error) => self.reject(&at, error.to_string()),
                Ok(_) if !has_port(endpoint) => {
                    self.reject(
                        &at,
                        format!("endpoint \"{endpoint}\" has no port: add one, such as :2379"),
                    );
                }
                Ok(_) => {}
            }
        }
        if cluster.password.is_some() && cluster.user.is_none() {
            self.reject(&format!("{at}.password"), "password is set, but user is missing");
        }
        if cluster.cert.is_some() != cluster.key.is_some() {
            self.reject(at, "`cert` and `key` must be set together");
        }
        if let Some(member) = &cluster.member {
            self.member(&format!("{at}.member"), member);
        }
    }

    fn member(&mut self, at: &str, member: &LocalMember) {
        if member.peer_urls.is_empty() {
            self.reject(&format!("{at}.peerUrls"), "at least one peer URL is required");
        }
        self.absolute_path(&format!("{at}.dataDir"), &member.data_dir.display().to_string());
        if let Some(wal_dir) = &member.wal_dir {
            self.absolute_path(&format!("{at}.walDir"), &wal_dir.display().to_string());
        }
        let commands = [&member.start, &member.stop].into_iter().flatten().count();
        match (commands, &member.unit) {
            (1, _) => self.reject(at, "the `start` and `stop` commands must be set together"),
            (2, Some(_)) => {
                self.reject(
                    at,
                    "`unit` cannot be used with `start` and `stop`: set either the systemd unit \
                     or the two commands",
                );
            }
            _ => {}
        }
    }

    fn archive(&mut self, at: &str, archive: &Archive) {
        if let Err(error) = Location::parse(&archive.place) {
            self.reject(&format!("{at}.url"), error.to_string());
        }
        self.absolute_path(&format!("{at}.url"), &archive.place);
        if let Some(prune) = &archive.prune {
            let zone = prune.time_zone.as_deref();
            self.schedule(&format!("{at}.prune.schedule"), &prune.schedule, zone);
            self.max_age(&format!("{at}.prune.retention"), &prune.keep);
            if prune.keep.is_empty() {
                self.reject(
                    &format!("{at}.prune.retention"),
                    "no retention rule is set: add one, such as daily: 7",
                );
            }
        }
        if let Some(verify) = &archive.verify {
            let zone = verify.time_zone.as_deref();
            self.schedule(&format!("{at}.verify.schedule"), &verify.schedule, zone);
        }
        if let Some(drill) = &archive.drill {
            self.drill(&format!("{at}.drill"), drill);
        }
        if let Some(files) = &archive.host_files {
            let at = format!("{at}.hostFiles");
            self.schedule(&format!("{at}.schedule"), &files.schedule, files.time_zone.as_deref());
            if files.host.as_ref().is_some_and(|host| !is_valid_host(host)) {
                let message =
                    "invalid host name: use only letters, digits, dots, hyphens and underscores";
                self.reject(&format!("{at}.host"), message);
            }
            for (number, path) in files.paths.iter().enumerate() {
                self.absolute_path(&format!("{at}.paths[{number}]"), &path.display().to_string());
            }
        }
    }

    fn destination(&mut self, at: &str, job: &Snapshots, to: &str) {
        if to.ends_with('/') || to.is_empty() {
            let message = "has no file name: add a name such as etcd-%Y%m%dT%H%M%SZ.db";
            self.reject(at, format!("\"{to}\" {message}"));
        }
        self.absolute_path(at, to);
        let [one, other] = SAMPLE_TIMES.map(|moment| fill_pattern(to, moment));
        let is_found = |name: &String| parse_date_from_name(to, name).is_some();
        let keeps = is_dated(to) && !job.keep.is_empty();
        if keeps && other.as_ref().is_ok_and(|name| !is_found(name)) {
            let message = format!(
                "retention rules require a full date in the file name, but \"{to}\" has none: \
                     include the year, month and day, such as %Y%m%d"
            );
            self.reject(at, message);
        }
        let remedy = "% starts a date field such as %Y; write %% for a literal percent sign";
        match one {
            Err(message) => {
                self.reject(at, format!("invalid date pattern in \"{to}\": {message}; {remedy}"));
            }
            Ok(one) if is_dated(to) && other.is_ok_and(|other| other == one) => {
                self.reject(
                    at,
                    format!("the date pattern in \"{to}\" always produces the same name; {remedy}"),
                );
            }
            Ok(_) => {}
        }
    }

    fn max_age(&mut self, at: &str, keep: &Keep) {
        let Some(age) = keep.max_age else { return };
        if let Some(message) = aliases::conflict("maxAge").filter(|_| keep.ttl.is_some()) {
            self.reject(at, message);
        }
        if age.0 < Duration::from_secs(1) {
            self.reject(&format!("{at}.maxAge"), "must be at least 1s");
        }
    }

    fn drill(&mut self, at: &str, drill: &Drill) {
        self.schedule(&format!("{at}.schedule"), &drill.schedule, drill.time_zone.as_deref());
        for (number, probe) in drill.probes.iter().enumerate() {
            if let Err(message) = Probe::parse(probe) {
                self.reject(&format!("{at}.probes[{number}]"), message);
            }
        }
    }

    fn capture(&mut self, at: &str, cluster: &Cluster) {
        let capture = &cluster.capture;
        let zone = capture.time_zone.as_deref();
        if let Some(bases) =
            self.schedule(&format!("{at}.baseBackupSchedule"), cluster.base_schedule(), zone)
            && cluster.has_capture()
            && bases.shortest_interval() < BASE_INTERVAL_MIN
        {
            let message = format!(
                "schedule \"{}\" is too frequent: base backups must be at least 1m apart, because \
                 each one copies etcd's entire database. Continuous backup records the changes \
                 between them",
                capture.bases
            );
            self.reject(&format!("{at}.baseBackupSchedule"), message);
        }
        if capture.flush_interval.0.as_secs() < 1 {
            self.reject(&format!("{at}.flushInterval"), "must be at least 1s");
        }
        if capture.journal.0.get() < 16 << 20 {
            self.reject(&format!("{at}.journal"), "must be at least 16MiB");
        }
    }

    fn snapshots(&mut self, at: &str, job: &Snapshots) {
        let zone = job.time_zone.as_deref();
        if let Some(schedule) = self.schedule(&format!("{at}.schedule"), &job.schedule, zone)
            && job.jitter.0 >= schedule.shortest_interval()
        {
            let message =
                "must be shorter than the interval between two runs, or runs would be skipped";
            self.reject(&format!("{at}.jitter"), message);
        }
        if job.to.is_empty() {
            self.reject(&format!("{at}.destinations"), "at least one destination is required");
        }
        for (number, to) in job.to.iter().enumerate() {
            self.destination(&format!("{at}.destinations[{number}]"), job, to);
        }
        if job.keep != Keep::default() && !job.to.iter().any(|to| is_dated(to)) {
            let message = "retention rules have no effect, because no destination has a date pattern and \
                 each run overwrites the previous snapshot";
            self.reject(&format!("{at}.retention"), message);
        }
        if let Err(message) = job.parsed_recipients() {
            self.reject(&format!("{at}.recipients"), message);
        }
        if job.unencrypted && !job.recipients.is_empty() {
            self.reject(
                &format!("{at}.unencrypted"),
                "this setting cannot be used with `recipients`: remove one of the two settings",
            );
        }
        self.max_age(&format!("{at}.retention"), &job.keep);
        if job.keep.log.is_some() {
            self.reject(
                &format!("{at}.retention.pitrWindow"),
                "applies only to archives, because snapshots have no change log",
            );
        }
    }

    /// Requires an absolute path or a URL, because the agent has no defined working directory.
    fn absolute_path(&mut self, at: &str, place: &str) {
        if !place.contains("://") && !place.starts_with('/') {
            self.reject(at, format!("\"{place}\" must be an absolute path or a URL"));
        }
    }

    fn schedule(&mut self, at: &str, text: &str, zone: Option<&str>) -> Option<Schedule> {
        let parsed = Schedule::parse(text, zone);
        parsed.map_err(|message| self.reject(at, message)).ok()
    }
}

fn canonical_location(place: &str) -> String {
    let canonical = Location::parse(place).map_or_else(|_| place.to_owned(), |it| it.to_string());
    canonical.trim_end_matches('/').to_owned()
}

/// Whether an endpoint has a port or is a Unix socket.
fn has_port(endpoint: &str) -> bool {
    let (scheme, rest) = endpoint.split_once("://").unwrap_or(("", endpoint));
    let port = rest.trim_end_matches('/').rsplit_once(':').map(|(_, port)| port);
    scheme.starts_with("unix")
        || port.is_some_and(|port| !port.is_empty() && port.bytes().all(|it| it.is_ascii_digit()))
}
