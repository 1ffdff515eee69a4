//! The client that writes through one member, and records its writes.

use crate::history::{HEAD, Tip, Write};
use crate::world::{PASSWORDS, World};
use rekindle_client::{
    Client, Compare, CompareIs, Config, Credentials, Error, EtcdFault, Keys, Op, Put, Range,
    RangeResult, Role, Status, Timeouts, TlsFiles, Txn,
};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

const TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of writes to a stray cluster. If its revision overtook that of the surviving
/// data, only a person could choose between the two.
const STRAY_WRITES_MAX: usize = 5;

pub struct Writer<'a> {
    world: &'a World,
    host: usize,
    /// The connection, and the endpoint and the password that it was made for.
    connection: Option<(Rc<Client>, (String, usize))>,
    /// Index into [`PASSWORDS`].
    pub password: usize,
    runtime: Runtime,
}

impl<'a> Writer<'a> {
    pub fn new(world: &'a World, host: usize) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let password = world.password.load(Ordering::SeqCst);
        Self { world, host, connection: None, password, runtime }
    }

    /// Sends a request. If the password is rejected, retries with the other one, which a restore
    /// may have reinstated.
    pub fn call<T>(
        &mut self,
        request: impl AsyncFn(&Client) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let attempt = |this: &mut Self| {
            let client = this.client();
            this.runtime.block_on(request(&client))
        };
        match attempt(self) {
            Err(error) if error.etcd_fault() == Some(EtcdFault::AuthFailed) => {
                self.password = 1 - self.password;
                attempt(self)
            }
            answer => answer,
        }
    }

    fn client(&mut self) -> Rc<Client> {
        let world = self.world;
        let settings = (world.client_url(self.host), self.password);
        if let Some((client, _)) =
            self.connection.as_ref().filter(|(_, existing)| *existing == settings)
        {
            return client.clone();
        }
        let config = Config {
            tls: world.deployment.has_tls.then(|| TlsFiles {
                ca_cert: Some(world.ca.path()),
                cert: Some(world.certificate.cert.clone()),
                key: Some(world.certificate.key.clone()),
                ..TlsFiles::default()
            }),
            credentials: world
                .deployment
                .has_auth
                .then(|| Credentials::new("root", PASSWORDS[self.password])),
            timeouts: Timeouts { command: TIMEOUT, ..Timeouts::default() },
            ..Config::new([&settings.0])
        };
        let _entered = self.runtime.enter();
        let client = Rc::new(Client::new(config).unwrap());
        self.connection = Some((client.clone(), settings));
        client
    }

    /// The member's own copy of `keys`.
    pub fn read(&mut self, keys: &Keys) -> Result<RangeResult, Error> {
        self.call(async |client| client.range(Range::new(keys.clone()).serializable()).await)
    }

    pub fn status(&mut self) -> Result<Status, Error> {
        self.call(async |client| client.members()[0].status().await)
    }

    /// The member's role, and its status if it has one. A learner rejects every login.
    pub fn role(&mut self) -> Result<(Role, Option<Status>), Error> {
        match self.status() {
            Ok(status) if status.is_learner => Ok((Role::Learner, Some(status))),
            Ok(status) => Ok((Role::Voter, Some(status))),
            Err(error) if error.etcd_fault() == Some(EtcdFault::LearnerCannot) => {
                Ok((Role::Learner, None))
            }
            Err(error) => Err(error),
        }
    }

    /// The last write that the member has applied.
    pub fn applied(&mut self) -> Result<Tip, Error> {
        self.read(&Keys::one(HEAD)).map(|found| tip_of(&found))
    }

    /// Attempts one write. Returns its number if it was acknowledged.
    pub fn write(&mut self, padding: usize) -> Result<usize, String> {
        let world = self.world;
        let found = self.read(&Keys::one(HEAD)).map_err(|error| error.to_string())?;
        let (parent, cluster) = (tip_of(&found), found.header.cluster_id);
        let mut history = world.history();
        if history.is_stray(parent, cluster) && history.strays.len() >= STRAY_WRITES_MAX {
            return Err(format!(
                "the member has lost data, and is at {}",
                history.describe(parent)
            ));
        }
        let revision = found.header.revision + 1;
        let has_lease = world.has_lease.load(Ordering::SeqCst)
            && world.attempts.fetch_add(1, Ordering::SeqCst).is_multiple_of(5);
        let number = history.add(Write {
            parent,
            revision,
            cluster,
            has_lease,
            padding,
            began: Instant::now(),
        });
        let changes = history.changes(number);
        drop(history);
        let unchanged = match parent {
            Some(parent) => Compare::value(HEAD, CompareIs::Equal, parent.to_string()),
            None => Compare::version(HEAD, CompareIs::Equal, 0),
        };
        let txn = changes.into_iter().fold(Txn::new().when(unchanged), |txn, (key, change)| {
            txn.then(match change {
                Some((value, lease)) => Op::Put(Put::new(key, value).lease(lease)),
                None => Op::Delete(Keys::one(key)),
            })
        });
        match self.call(async |client| client.txn(txn.clone()).await) {
            Ok(result) if result.succeeded => {
                world.history().acknowledge(number);
                Ok(number)
            }
            Ok(_) => Err("another write came first".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }
}

/// The write that [`HEAD`] names among these keys.
pub fn tip_of(found: &RangeResult) -> Tip {
    let head = found.kvs.iter().find(|pair| pair.key == HEAD.as_bytes())?;
    String::from_utf8_lossy(&head.value).parse().ok()
}
