//! The ledger through which hosts coordinate automatic recovery. Each object is created once and
//! signed by its author.
//!
//! Invariant: an object is accepted only if a known host signed it, and no host can write in the
//! name of another.

use super::messages::{LedgerContents, Registration, invalid_object};
use rekindle_archive::{Probe, Signer, SigningKey, Store, StoreErrorKind, verify_statement};
use rekindle_config::{AutoRecovery, Cluster};
use rekindle_ops::access::archive::open_configured;
use rekindle_ops::access::storage_check::ensure_can_coordinate;
use rekindle_ops::runtime::error::Failure;
use rekindle_protocol::exit::Code;
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::PathBuf;

const LEDGER_PREFIX: &str = "recovery/unattended";
/// Size limit of an object in the shared recovery ledger, in bytes.
const OBJECT_BYTES_MAX: u64 = 1 << 20;

#[derive(Clone)]
pub(super) struct Ledger {
    pub store: Store,
    prefix: String,
    key: SigningKey,
    roster: BTreeMap<String, Signer>,
    /// Earlier keys of the hosts. Objects signed with these keys stay valid.
    former_keys: Vec<(String, Signer)>,
    /// Cache of verified objects by name. Objects never change.
    verified: BTreeMap<String, Vec<u8>>,
}

impl Ledger {
    pub(super) fn open(cluster: &Cluster, settings: &AutoRecovery) -> Result<Self, Failure> {
        let archive = cluster.archives.iter().find(|archive| archive.name == settings.archive);
        let archive = archive.ok_or_else(|| {
            Failure::usage("autoRecovery.archive does not name a configured archive")
        })?;
        let key = rekindle_ops::access::key_files::read_signing_key(&settings.signing_key)?;
        let mut roster = BTreeMap::new();
        for host in &settings.hosts {
            let signer = host.key.parse::<Signer>();
            let signer = signer.map_err(|error| {
                Failure::usage(format!(
                    "invalid public key for host {} in autoRecovery.hosts: {error}",
                    host.name
                ))
            })?;
            roster.insert(host.name.clone(), signer);
        }
        let store = open_configured(archive)?.store().clone();
        Ok(Self::new(store, &cluster.name, key, roster))
    }

    /// The files that [`Self::open`] reads.
    pub(super) fn credential_files(cluster: &Cluster, settings: &AutoRecovery) -> Vec<PathBuf> {
        let archives = cluster.archives.iter().filter(|archive| archive.name == settings.archive);
        let files = archives.flat_map(|archive| archive.store.files());
        files.chain([settings.signing_key.clone()]).collect()
    }

    /// Continues with the storage credentials and the signing key of a newly opened ledger.
    pub(super) fn adopt_credentials(&mut self, opened: Self) {
        self.store = opened.store;
        self.key = opened.key;
    }

    fn new(store: Store, cluster: &str, key: SigningKey, roster: BTreeMap<String, Signer>) -> Self {
        let prefix = format!("{LEDGER_PREFIX}/{cluster}");
        Self { store, prefix, key, roster, former_keys: Vec::new(), verified: BTreeMap::new() }
    }

    /// Checks that this host's signing key matches its public key in the configuration.
    pub(super) fn check_key(&self, own: &str) -> Result<(), Failure> {
        match self.roster.get(own) {
            Some(signer) if *signer == self.key.public() => Ok(()),
            Some(_) => Err(Failure::usage(format!(
                "signing key mismatch: this host's signing key does not match the public key that \
                 autoRecovery.hosts lists for {own}"
            ))
            .remedy(format!(
                "use the correct signing key, or configure this host's public key, which is {}",
                self.key.public()
            ))),
            None => Err(Failure::usage(format!(
                "this host's member {own} is missing from autoRecovery.hosts"
            ))),
        }
    }

    /// Checks that the storage creates each object only once and shows it to all readers
    /// immediately.
    pub(super) fn probe(&self) -> Result<(), Failure> {
        ensure_can_coordinate(&self.store)?;
        let probe = Probe::run(&self.store, &format!("unattended-{}", std::process::id()))?;
        let error = probe
            .findings
            .iter()
            .find_map(|finding| Some((finding.capability.description(), finding.error.as_ref()?)));
        error.map_or(Ok(()), |(capability, why)| {
            Err(Failure::refused(format!(
                "cannot use {} to coordinate automatic recovery: {capability}: {why}",
                self.store.location()
            ))
            .remedy("set autoRecovery.archive to an archive on a different storage backend"))
        })
    }

    pub(super) fn read(&mut self) -> Result<LedgerContents, Failure> {
        let mut unread = Vec::new();
        for listed in self.store.list(&self.prefix)? {
            if !self.verified.contains_key(&listed.name) {
                let object = self.store.read(&listed.name, OBJECT_BYTES_MAX)?;
                unread.push((listed.name, object));
            }
        }
        // Each host's registration lists the keys that it knows, so objects signed with earlier
        // keys are accepted after a few passes.
        let mut remaining = usize::MAX;
        while unread.len() < remaining {
            remaining = unread.len();
            unread.retain(|(name, object)| !self.cache_if_signed(name, object));
        }
        if let Some((name, object)) = unread.first() {
            self.verify(name, object)?;
        }
        let mut contents = LedgerContents::default();
        for (name, payload) in &self.verified {
            contents
                .add(&self.name_parts(name), payload)
                .map_err(|why| invalid_object(&self.store.full_name(name), &why))?;
        }
        Ok(contents)
    }

    /// Caches the object if a known host signed it, and returns whether it did.
    fn cache_if_signed(&mut self, name: &str, object: &[u8]) -> bool {
        let Ok(payload) = self.verify(name, object) else { return false };
        if let ["hosts", ..] = *self.name_parts(name)
            && let Ok(registration) = serde_json::from_slice::<Registration>(&payload)
        {
            let keys = registration.hosts.into_iter();
            let keys = keys.filter_map(|(host, _, key)| Some((host, key.parse().ok()?)));
            self.former_keys.extend(keys);
        }
        self.verified.insert(name.to_owned(), payload);
        true
    }

    fn name_parts<'a>(&self, name: &'a str) -> Vec<&'a str> {
        let relative = name.strip_prefix(&self.prefix).unwrap_or(name);
        relative.split('/').filter(|part| !part.is_empty()).collect()
    }

    fn verify(&self, name: &str, object: &[u8]) -> Result<Vec<u8>, Failure> {
        let bad = |why: &str| invalid_object(&self.store.full_name(name), why);
        let (signer, payload) = verify_statement(name, object)
            .ok_or_else(|| bad("the object has no valid signature"))?;
        let mut keys =
            self.roster.iter().chain(self.former_keys.iter().map(|(host, key)| (host, key)));
        let host = keys.find(|(_, known)| **known == signer).map(|(host, _)| &**host);
        let host = host.ok_or_else(|| bad("the object is not signed by any configured host"))?;
        // Only a host itself may sign objects about its own state.
        let subject = match *self.name_parts(name) {
            ["hosts", of, _]
            | [_, "suspects" | "answers", of, _]
            | [_, "votes" | "published" | "begun", of] => Some(of),
            _ => None,
        };
        match subject.filter(|of| *of != host) {
            Some(_) => {
                Err(bad(&format!("the object belongs to another host, but is signed by {host}")))
            }
            None => Ok(payload.to_vec()),
        }
    }

    /// Creates a signed object. Returns false if the name already exists.
    pub(super) fn publish(&self, name: &str, payload: &impl Serialize) -> Result<bool, Failure> {
        let name = format!("{}/{name}", self.prefix);
        let mut text = serde_json::to_vec(payload)
            .map_err(|error| Failure::new(Code::Failed, format!("writing {name}: {error}")))?;
        text.push(b'\n');
        match self.store.create(&name, self.key.sign_statement(&name, &text)) {
            Ok(()) => Ok(true),
            Err(error) if error.kind == StoreErrorKind::Exists => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn ledger(store: &Store, key: SigningKey, roster: &BTreeMap<String, Signer>) -> Ledger {
        Ledger::new(store.clone(), "prod", key, roster.clone())
    }

    #[test]
    fn refuses_a_single_writer_archive() {
        let probe = |is_single_writer| {
            let store = Store::memory().unwrap().with_single_writer(is_single_writer);
            ledger(&store, SigningKey::generate().unwrap(), &BTreeMap::new()).probe()
        };
        probe(false).unwrap();
        let failure = probe(true).unwrap_err();
        assert_eq!(failure.code, Code::Refused);
        assert!(failure.message.contains("single-writer archive"), "{failure}");
    }

    /// An attacker with write access to the storage can block a recovery, but cannot impersonate a
    /// host.
    #[test]
    fn rejects_objects_not_signed_by_their_author() {
        let keys = ["a", "b", "stranger"].map(|name| (name, SigningKey::generate().unwrap()));
        let of = |(name, key): &(&str, SigningKey)| ((*name).to_owned(), key.public());
        let roster: BTreeMap<_, _> = keys.iter().take(2).map(of).collect();
        let [(_, a), (_, b), (_, stranger)] = keys;
        let check = |key: SigningKey, name: &str, want: Option<&str>| {
            let store = Store::memory().unwrap();
            let created = ledger(&store, key, &roster).publish(name, &json!({}));
            assert!(created.unwrap());
            let own = SigningKey::generate().unwrap();
            let mut reader = ledger(&store, own, &roster);
            let read = reader.read().err().map(|failure| failure.message).unwrap_or_default();
            assert!(want.map_or(read.is_empty(), |want| read.contains(want)), "{name}: {read}");
        };
        check(a, "00000/suspects/a/00000", Some("stuck"));
        check(b, "00000/votes/a", Some("signed by b"));
        check(stranger, "00000/decision", Some("not signed by any configured host"));
    }
}
