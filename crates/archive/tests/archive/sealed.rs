//! Only recipients can decrypt an encrypted and signed archive, and foreign objects are rejected.

use rekindle_archive::format::header::{self, FLAG_ENCRYPTED, FLAG_SIGNED, Moment, at};
use rekindle_archive::format::{DigestDomain, Generation, Header, ObjectId};
use rekindle_archive::{
    Archive, BaseRecords, BaseRequest, Change, EncryptionMode, Error, Identity,
    KeyUnavailableReason, Protection, RekeyError, RekeyRequest, SegmentBuilder, SigningKey,
    SnapshotOrigin, SourceMember, Store, WriteProgress, prepare_base, read_base,
};
use rekindle_bolt::{BulkWriter, Layout};
use rekindle_etcd::restore::Records;
use rekindle_etcd::{
    Backend, ClusterId, KeyValue, MemberId, RaftTerm, RecordKey, Revision, schema,
};
use rekindle_testkit::content::{files, noise};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use tempfile::TempDir;

/// A clock that advances by one second each time that it is read.
static NOW: AtomicI64 = AtomicI64::new(0);

type Pairs = Vec<(Vec<u8>, Vec<u8>)>;
type Failed = Box<dyn std::error::Error>;

fn now() -> Moment {
    Moment(NOW.fetch_add(1000, Ordering::Relaxed))
}

/// A marker in every value. Finding it in an object means that the data is not encrypted.
const CANARY: &[u8] = b"a canary in the keyspace";

fn records(count: i64) -> Pairs {
    let record = |number| {
        let value = [CANARY, &noise(number as u64, 20)].concat();
        let kv =
            KeyValue { key: b"key", value: &value, mod_revision: number, ..KeyValue::default() };
        (RecordKey::first_of(Revision::new(number).unwrap()).to_bytes(), kv.to_bytes())
    };
    (2..2 + count).map(record).collect()
}

fn save(archive: &Archive, records: &Pairs) -> Result<(), Error> {
    save_while(archive, records, || ())
}

/// Saves, and calls `meanwhile` before the base backup is published.
fn save_while(archive: &Archive, records: &Pairs, meanwhile: impl FnOnce()) -> Result<(), Error> {
    let layout = Layout::new(4096, 4096).unwrap();
    let mut bucket = BulkWriter::new(Vec::new(), layout).unwrap().bucket(schema::KEY).unwrap();
    records.iter().for_each(|(key, value)| bucket.put(key, value).unwrap());
    let finished = bucket.finish().unwrap().finish().unwrap();
    let mut database = finished.out;
    database[..finished.metas.len()].copy_from_slice(&finished.metas);
    let origin = SnapshotOrigin {
        cluster: ClusterId(1),
        member: MemberId(2),
        etcd_version: "3.6.16".to_owned(),
        state_at: now(),
        is_linearizable: true,
    };
    let progress = WriteProgress { bytes_done: &AtomicU64::new(0), stop: &AtomicBool::new(false) };
    let backend = Backend::open(database).unwrap();
    let request = BaseRequest::new(archive, &origin, &now, progress);
    let prepared = prepare_base(&request, &backend)?;
    meanwhile();
    prepared.publish(now()).map(drop)
}

/// The records of the newest base backup. Any unreadable object in the archive is an error.
fn read(archive: &Archive) -> Result<Pairs, Failed> {
    let mut listing = archive.list()?;
    if let Some(unreadable) = listing.unreadable.pop() {
        return Err(unreadable.into());
    }
    let entry = listing.bases.pop().ok_or("there is no base")?;
    let base = read_base(archive, &entry)?;
    let mut records = BaseRecords::new(archive, &entry, &base)?;
    let mut pairs = Pairs::new();
    while let Some(pair) = records.next_record().map_err(|fault| fault.to_string())? {
        pairs.push((pair.key.to_vec(), pair.value.to_vec()));
    }
    Ok(pairs)
}

/// An archive in a directory, with its recipients' private keys and its signing key.
struct Place {
    directory: TempDir,
    owners: [Identity; 2],
    signer: Option<SigningKey>,
}

impl Place {
    fn sealed() -> Self {
        Self::new(None)
    }

    fn sealed_and_signed() -> Self {
        Self::new(Some(SigningKey::generate().unwrap()))
    }

    fn new(signer: Option<SigningKey>) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let owners = [Identity::generate(), Identity::generate()];
        let sealing = EncryptionMode::Recipients(owners.iter().map(Identity::public).collect());
        let signers = signer.iter().map(SigningKey::public).collect();
        let store = Store::directory(directory.path()).unwrap();
        Archive::init(store, Moment(0), &Protection { encryption: sealing, signers }).unwrap();
        Self { directory, owners, signer }
    }

    fn path(&self) -> &Path {
        self.directory.path()
    }

    fn open(&self) -> Result<Archive, Error> {
        Archive::open(Store::directory(self.path()).unwrap())
    }

    /// Opens the archive as capture does, with the public keys and the signing key.
    fn writer(&self) -> Archive {
        let archive = self.open().unwrap();
        match &self.signer {
            Some(key) => archive.with_signing_key(key.clone()).unwrap(),
            None => archive,
        }
    }

    fn read_as(&self, identities: &[Identity]) -> Result<Pairs, Failed> {
        read(&self.open()?.with_identities(identities)?)
    }

    fn rekey(&self, request: &RekeyRequest) -> Result<Archive, Error> {
        let archive = self.open()?.with_identities(&self.owners[..1])?;
        let plan = archive.plan_rekey(request)?;
        archive.rekey(&plan, now())
    }

    fn remove_second_owner(&self) -> Archive {
        let remove = vec![self.owners[1].public()];
        self.rekey(&RekeyRequest { remove, ..RekeyRequest::default() }).unwrap()
    }

    fn files(&self, extension: &str) -> Vec<PathBuf> {
        let files = files(self.path());
        files.into_iter().filter(|path| path.extension().unwrap() == extension).collect()
    }
}

/// Asserts that the result is an error whose message contains `want`.
#[track_caller]
fn check_told<T>(result: Result<T, Failed>, want: &str) {
    let told = result.err().expect("an error").to_string();
    assert!(told.contains(want), "{told}");
}

#[test]
fn only_reading_requires_a_private_key() {
    for place in [Place::sealed(), Place::sealed_and_signed()] {
        let records = records(50);
        save(&place.writer(), &records).unwrap();
        for owner in &place.owners {
            assert!(place.read_as(std::slice::from_ref(owner)).unwrap() == records);
        }
        let archive = place.open().unwrap();
        let listing = archive.list().unwrap();
        assert_eq!(listing.unreadable.len(), 0, "listing needs no key");
        let header = &listing.bases[0].header;
        let signed = if place.signer.is_some() { FLAG_SIGNED } else { 0 };
        assert_eq!((header.flags, header.generation), (FLAG_ENCRYPTED | signed, Generation(1)));
        assert_eq!(header.facts.records, 50);
        check_told(read(&archive), "no private key");
        check_told(place.read_as(&[Identity::generate()]), "none of the private keys");
        for path in files(place.path()) {
            let bytes = std::fs::read(&path).unwrap();
            let seen = bytes.windows(CANARY.len()).any(|window| window == CANARY);
            assert!(!seen, "{} is not sealed", path.display());
            let secret = b"AGE-SECRET-KEY";
            let seen = bytes.windows(secret.len()).any(|window| window == secret);
            assert!(!seen, "{} holds a secret", path.display());
        }
    }
}

#[test]
fn signing_works_without_encryption() {
    let key = SigningKey::generate().unwrap();
    let store = Store::memory().unwrap();
    let protection =
        Protection { encryption: EncryptionMode::Unencrypted, signers: vec![key.public()] };
    let archive = Archive::init(store.clone(), Moment(0), &protection).unwrap();
    let refused = save(&archive, &records(5)).unwrap_err();
    assert!(matches!(refused, Error::NoSigningKey { .. }), "{refused}");
    let other = SigningKey::generate().unwrap();
    let refused = archive.clone().with_signing_key(other).unwrap_err();
    assert!(matches!(refused, Error::UntrustedSigningKey { .. }), "{refused}");
    save(&archive.with_signing_key(key).unwrap(), &records(5)).unwrap();
    assert!(read(&Archive::open(store).unwrap()).unwrap() == records(5));
}

#[test]
fn rejects_empty_recipient_list() {
    let protection =
        Protection { encryption: EncryptionMode::Recipients(Vec::new()), signers: Vec::new() };
    let store = Store::memory().unwrap();
    let refused = Archive::init(store.clone(), Moment(0), &protection).unwrap_err();
    assert!(matches!(refused, Error::NoRecipients), "{refused}");
    assert_eq!(store.is_empty(), Ok(true));
}

/// Changes each byte of each object and encrypted key, and truncates each at each length. A read
/// must never return wrong data.
#[test]
fn any_corruption_is_detected() {
    let place = Place::sealed_and_signed();
    let records = records(10);
    save(&place.writer(), &records).unwrap();
    std::fs::remove_dir_all(place.path().join("copies")).unwrap();
    let everything = || place.read_as(&place.owners[..1]);
    assert!(everything().unwrap() == records);
    let of = |extension| place.files(extension).into_iter();
    let objects: Vec<_> = of("age").chain(of("pack")).chain(of("base")).collect();
    assert_eq!(objects.len(), 3);
    for path in objects {
        let whole = std::fs::read(&path).unwrap();
        let check = |bytes: &[u8], what: &str| {
            std::fs::write(&path, bytes).unwrap();
            assert!(everything().is_err(), "{}, {what}", path.display());
        };
        for at in 0..whole.len() {
            let mut changed = whole.clone();
            changed[at] ^= 1 << (at % 8);
            check(&changed, &format!("byte {at} changed"));
            if at % 7 == 0 {
                check(&whole[..at], &format!("cut at {at}"));
            }
        }
        check(&[&whole[..], &[0]].concat(), "with a byte more");
        std::fs::remove_file(&path).unwrap();
        assert!(everything().is_err(), "{} is gone", path.display());
        std::fs::write(&path, &whole).unwrap();
    }
    assert!(everything().unwrap() == records);
}

/// Every significant field of the JSON files is covered by the fingerprint or the endorsement.
#[test]
fn public_keys_cannot_be_changed() {
    let place = Place::sealed_and_signed();
    save(&place.writer(), &records(5)).unwrap();
    place.remove_second_owner();
    let fingerprint = place.open().unwrap().fingerprint();
    for path in place.files("json") {
        if path.ends_with("timeline.json") {
            continue;
        }
        let whole = std::fs::read(&path).unwrap();
        for at in 0..whole.len() {
            let mut changed = whole.clone();
            changed[at] ^= 1;
            std::fs::write(&path, &changed).unwrap();
            // The names of informational fields and the date may change freely.
            let Ok(archive) = place.open() else { continue };
            assert_eq!(archive.fingerprint(), fingerprint, "{} at {at}", path.display());
        }
        std::fs::write(&path, &whole).unwrap();
    }
}

/// The parts of an object: header with signature, and body.
fn parts(object: &[u8]) -> (Header, &[u8]) {
    let header = Header::parse(object).unwrap();
    let body = &object[header.size()..];
    (header, body)
}

/// An unsigned header that matches `body`.
fn unsigned(header: &Header, body: &[u8]) -> Vec<u8> {
    let digest = DigestDomain::Body.digest(&[body]);
    let (flags, generation) = (header.flags & !FLAG_SIGNED, header.generation);
    let head = header::encode(&header.facts, flags, generation, body.len() as u64, &digest);
    [&head, body].concat()
}

#[test]
fn rejects_body_of_another_header() {
    let place = Place::sealed();
    save(&place.writer(), &records(5)).unwrap();
    save(&place.writer(), &records(6)).unwrap();
    let [one, other] = &place.files("base")[..] else { panic!() };
    let (one, other_bytes) = (std::fs::read(one).unwrap(), std::fs::read(other).unwrap());
    let ((_, body), (header, _)) = (parts(&one), parts(&other_bytes));
    std::fs::write(other, unsigned(&header, body)).unwrap();
    let archive = place.open().unwrap().with_identities(&place.owners).unwrap();
    let entry = archive.list().unwrap().bases.into_iter().find(|base| other.ends_with(&base.name));
    let told = read_base(&archive, &entry.unwrap()).unwrap_err().to_string();
    assert!(told.contains("belongs to a different object"), "{told}");
}

#[test]
fn rejects_and_names_unprotected_objects() {
    let place = Place::sealed_and_signed();
    save(&place.writer(), &records(5)).unwrap();
    let [path] = &place.files("base")[..] else { panic!() };
    let name = path.file_name().unwrap().to_str().unwrap();
    let whole = std::fs::read(path).unwrap();
    let (header, body) = parts(&whole);
    let check = |object: &[u8], want: &str| {
        std::fs::write(path, object).unwrap();
        let listing = place.open().unwrap().list().unwrap();
        assert_eq!((listing.bases.len(), listing.unreadable.len()), (0, 1), "{want}");
        let told = listing.unreadable[0].to_string();
        assert!(told.contains(want) && told.contains(name), "{told}");
    };
    check(&unsigned(&header, body), "unsigned object");
    let mut forged = whole.clone();
    forged[at::END..header.size()].fill(7);
    check(&forged, "invalid signature");
    let plain = Header { flags: 0, generation: Generation::NONE, ..header.clone() };
    check(&unsigned(&plain, body), "unencrypted object");
    let newer = Header { generation: Generation(9), ..header.clone() };
    check(&unsigned(&newer, body), "the archive has no encryption key");
    check(&unsigned(&newer, body), "(encryption key generation 9)");

    // Conversely, an unencrypted archive rejects encrypted objects.
    let open = Place::sealed();
    save(&open.writer(), &records(5)).unwrap();
    let store = Store::memory().unwrap();
    Archive::init_unencrypted(store.clone(), Moment(0)).unwrap();
    let json = String::from_utf8(store.read("archive.json", 1 << 20).unwrap().to_vec()).unwrap();
    let id = |json: &str| json.split("\"archive\": \"").nth(1).unwrap()[..32].to_owned();
    let ours = std::fs::read_to_string(open.path().join("archive.json")).unwrap();
    std::fs::write(open.path().join("archive.json"), json.replace(&id(&json), &id(&ours))).unwrap();
    let told = open.open().unwrap().list().unwrap().unreadable[0].to_string();
    assert!(told.contains("belong to an encrypted archive"), "{told}");
}

/// Anyone can encrypt an object to the archive's public key. Such an object is accepted unless the
/// archive requires signatures.
#[test]
fn only_signatures_authenticate_the_writer() {
    for place in [Place::sealed(), Place::sealed_and_signed()] {
        save(&place.writer(), &records(5)).unwrap();
        let anybody = save(&place.open().unwrap(), &records(6));
        assert_eq!(anybody.is_err(), place.signer.is_some());
    }
}

#[test]
fn added_recipient_reads_all_and_removed_only_old_data() {
    let place = Place::sealed_and_signed();
    let (third, [first, second]) = (Identity::generate(), &place.owners);
    save(&place.writer(), &records(5)).unwrap();
    let before = place.open().unwrap().fingerprint();
    let add = vec![third.public()];
    place.rekey(&RekeyRequest { add, ..RekeyRequest::default() }).unwrap();
    let archive = place.open().unwrap();
    assert_eq!((archive.generation(), archive.fingerprint()), (Generation(1), before));
    assert!(place.read_as(std::slice::from_ref(&third)).unwrap() == records(5));

    let rekeyed = place.remove_second_owner();
    assert_eq!(rekeyed.generation(), Generation(2));
    assert_ne!(rekeyed.fingerprint(), before);
    assert!(place.read_as(std::slice::from_ref(second)).unwrap() == records(5), "what was");
    save(&place.writer(), &records(9)).unwrap();
    for owner in [first, &third] {
        assert!(place.read_as(std::slice::from_ref(owner)).unwrap() == records(9));
        let archive = place.open().unwrap().with_identities(std::slice::from_ref(owner)).unwrap();
        assert_eq!(archive.recipients(), [first.public(), third.public()]);
        let older = &archive.list().unwrap().bases[0];
        assert_eq!(older.header.generation, Generation(1));
        read_base(&archive, older).expect("the older generation stays readable");
    }
    let want = "`rekindle archive rekey` has changed the encryption keys. Your private keys work only for generation 1";
    check_told(place.read_as(std::slice::from_ref(second)), want);
}

/// A running capture holds the keys that it started with, and must stop encrypting to a removed
/// recipient.
#[test]
fn log_is_not_encrypted_to_removed_recipient() {
    let place = Place::sealed();
    let archive = place.writer();
    save(&archive, &records(5)).unwrap();
    let timeline = archive.list().unwrap().bases[0].header.facts.timeline;
    let mut writer = archive.claim(timeline, ObjectId([7; 16]), "here", now()).unwrap();
    let mut cutter = SegmentBuilder::new(Revision::new(7).unwrap());
    let mut cut = || {
        let change =
            Change { kv: KeyValue { key: b"key", ..KeyValue::default() }, is_delete: false };
        cutter.add(&[change], now()).unwrap();
        let (cluster, member) = (ClusterId(1), MemberId(2));
        cutter.take_segment(SourceMember { cluster, member, term: RaftTerm(5) }, now()).unwrap()
    };
    writer.append(&cut(), now()).unwrap();
    place.remove_second_owner();
    let names = files(place.path());
    let (of_log, of_base) = (writer.append(&cut(), now()), save(&archive, &records(9)));
    for refused in [of_log.map(drop), of_base] {
        assert!(matches!(refused, Err(Error::KeysChanged { .. })), "{refused:?}");
    }
    assert_eq!(files(place.path()), names, "nothing was written");
}

/// A base backup takes minutes. One that started before a recipient was removed must not be
/// published encrypted to that recipient.
#[test]
fn running_base_is_not_encrypted_to_removed_recipient() {
    let place = Place::sealed();
    let archive = place.writer();
    save(&archive, &records(5)).unwrap();
    let refused = save_while(&archive, &records(9), || drop(place.remove_second_owner()));
    assert!(matches!(refused, Err(Error::KeysChanged { .. })), "{refused:?}");
    assert_eq!(place.files("base").len(), 1);
}

#[test]
fn rekey_plan_lists_access() {
    let place = Place::sealed();
    let [first, second] = &place.owners;
    place.remove_second_owner();
    let third = Identity::generate();
    let archive = || place.open().unwrap().with_identities(std::slice::from_ref(first)).unwrap();
    let request = RekeyRequest { add: vec![third.public()], ..RekeyRequest::default() };
    let plan = archive().plan_rekey(&request).unwrap();
    assert_eq!((plan.newest, plan.new_generation), (Generation(2), None));
    assert_eq!(plan.shared, [Generation(1), Generation(2)]);
    let names = files(place.path());
    let check = |request: RekeyRequest, want: &RekeyError| match archive().plan_rekey(&request) {
        Err(Error::Rekey(fault)) => assert_eq!(fault, *want),
        other => panic!("{other:?}"),
    };
    let none = RekeyRequest::default;
    let text = |identity: &Identity| identity.public().to_string();
    check(none(), &RekeyError::NoChange);
    let there = RekeyError::AlreadyPresent { who: text(first) };
    check(RekeyRequest { add: vec![first.public()], ..none() }, &there);
    let gone = RekeyError::NotPresent { who: text(second) };
    check(RekeyRequest { remove: vec![second.public()], ..none() }, &gone);
    check(RekeyRequest { remove: vec![first.public()], ..none() }, &RekeyError::LastRecipient);
    let closed = place.open().unwrap().plan_rekey(&request).unwrap_err();
    assert!(
        matches!(closed, Error::KeyUnavailable { why: KeyUnavailableReason::NoIdentity, .. }),
        "{closed}"
    );
    let removed = place.open().unwrap().with_identities(std::slice::from_ref(second)).unwrap();
    let closed = removed.plan_rekey(&request).unwrap_err();
    assert!(
        matches!(
            closed,
            Error::KeyUnavailable { why: KeyUnavailableReason::OtherRecipients { .. }, .. }
        ),
        "{closed}"
    );
    assert_eq!(files(place.path()), names, "plans touch nothing");

    // Of two concurrently planned key changes, one fails.
    let (one, other) = (archive(), archive());
    let begin = RekeyRequest { add: vec![third.public()], remove: vec![first.public()], ..none() };
    let plans = (one.plan_rekey(&begin).unwrap(), other.plan_rekey(&begin).unwrap());
    one.rekey(&plans.0, now()).unwrap();
    let overtaken = other.rekey(&plans.1, now()).unwrap_err();
    assert!(matches!(overtaken, Error::Rekey(RekeyError::ConcurrentChange)), "{overtaken}");
    assert_eq!(place.open().unwrap().generation(), Generation(3));
    place.open().unwrap().with_identities(&[third]).unwrap();
}

#[test]
fn signers_change_with_a_generation() {
    let place = Place::sealed_and_signed();
    let (old, new) = (place.signer.clone().unwrap(), SigningKey::generate().unwrap());
    save(&place.writer(), &records(5)).unwrap();
    let (add_signers, remove_signers) = (vec![new.public()], vec![old.public()]);
    let request = RekeyRequest { add_signers, remove_signers, ..RekeyRequest::default() };
    let archive = place.rekey(&request).unwrap();
    let refused = archive.clone().with_signing_key(old).unwrap_err();
    assert!(matches!(refused, Error::UntrustedSigningKey { .. }), "{refused}");
    save(&archive.with_signing_key(new).unwrap(), &records(6)).unwrap();
    assert!(place.read_as(&place.owners).unwrap() == records(6));
    assert_eq!(place.open().unwrap().list().unwrap().bases.len(), 2, "what was signed stays so");
}

/// An attacker with write access to the store replaces the archive's keys.
#[test]
fn an_attackers_own_keys_are_refused() {
    // Use a key generation from an unrelated archive.
    let (place, attacker) = (Place::sealed(), Place::sealed());
    save(&place.writer(), &records(5)).unwrap();
    attacker.remove_second_owner();
    for place in [&place, &attacker] {
        std::fs::remove_dir_all(place.path().join("copies")).unwrap();
    }
    let [public] = &attacker
        .files("json")
        .into_iter()
        .filter(|path| !path.ends_with("archive.json"))
        .collect::<Vec<_>>()[..]
    else {
        panic!()
    };
    let below =
        |place: &Place, path: &Path| place.path().join("keys").join(path.file_name().unwrap());
    let planted = below(&place, public);
    std::fs::copy(public, &planted).unwrap();
    check_told(place.open().map_err(Failed::from), "belong to archive");
    let id = |place: &Place| place.open().unwrap().id().to_string();
    let theirs = std::fs::read_to_string(public).unwrap();
    std::fs::remove_file(&planted).unwrap();
    let ours = theirs.replace(&id(&attacker), &id(&place));
    std::fs::write(&planted, ours).unwrap();
    check_told(place.open().map_err(Failed::from), "fingerprint mismatch");
    std::fs::remove_file(&planted).unwrap();

    // The attacker's public key is in archive.json, with all digests recomputed. The fingerprint
    // changes, and the owners notice on their first read.
    let fingerprint = place.open().unwrap().fingerprint();
    let json = place.path().join("archive.json");
    let theirs = std::fs::read_to_string(attacker.path().join("archive.json")).unwrap();
    let own = std::fs::read(&json).unwrap();
    std::fs::write(&json, theirs.replace(&id(&attacker), &id(&place))).unwrap();
    check_told(place.open().map_err(Failed::from), "fingerprint mismatch");
    std::fs::write(&json, theirs).unwrap();
    assert_ne!(place.open().unwrap().fingerprint(), fingerprint);
    check_told(place.read_as(&place.owners), "belong to archive");
    std::fs::write(&json, own).unwrap();

    // The attacker's key file is stored under a name in the owners' archive.
    for path in attacker.files("age") {
        std::fs::copy(&path, below(&place, &path)).unwrap();
    }
    assert!(
        place.read_as(&place.owners).unwrap() == records(5),
        "what does not open is passed over"
    );
    check_told(place.read_as(&attacker.owners), "belong to archive");
}

#[test]
fn distinguishes_missing_keys_from_wrong_identity() {
    let place = Place::sealed();
    save(&place.writer(), &records(5)).unwrap();
    std::fs::remove_dir_all(place.path().join("copies")).unwrap();
    let [key] = &place.files("age")[..] else { panic!() };
    std::fs::remove_file(key).unwrap();
    check_told(place.read_as(&place.owners), "an encryption key file is missing");
    std::fs::write(key, "age-encryption.org/v1\n").unwrap();
    check_told(place.read_as(&place.owners), "this file of the archive is corrupt");
}
