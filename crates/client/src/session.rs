//! The authentication token for one member. It is obtained on first use, and renewed when etcd
//! rejects it.
//!
//! If authentication is disabled, requests are sent without a token, as in etcd's own client
//! (`client/v3/client.go`, `getToken`). If it is enabled later, etcd rejects the next request, and
//! the session logs in then.

use std::fmt;
use std::path::PathBuf;

use rekindle_os::reload::{Reloading, read_secret_line};
use tokio::sync::Mutex;
use tonic::metadata::{Ascii, MetadataValue};

use crate::config::Credentials;
use crate::error::{Error, EtcdFault};
use crate::member::Member;
use crate::proto::etcdserverpb::{AUTHENTICATE, AuthenticateRequest};

/// An authentication token. The `Debug` output hides it.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Token(MetadataValue<Ascii>);

impl Token {
    pub(crate) fn metadata(&self) -> MetadataValue<Ascii> {
        self.0.clone()
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(..)")
    }
}

/// The credentials and the current token for one member.
pub(crate) struct Session {
    credentials: Option<Credentials>,
    /// The contents of the password file, if there is one.
    password: Reloading<String>,
    state: Mutex<State>,
    /// Held during [`Self::renew_aside`].
    renewal: Mutex<()>,
}

#[derive(PartialEq, Eq)]
enum State {
    /// No login has been attempted, or its token was discarded.
    New,
    /// The result of the login: a token, or `None` if authentication is disabled.
    Known(Option<Token>),
}

impl Session {
    pub(crate) fn new(credentials: Option<Credentials>) -> Self {
        let file = credentials.as_ref().and_then(Credentials::password_file);
        let password = Reloading::new(file.map(PathBuf::from));
        Self { credentials, password, state: Mutex::new(State::New), renewal: Mutex::new(()) }
    }

    /// The current token. Logs in first if necessary.
    pub(crate) async fn token(&self, member: &Member) -> Result<Option<Token>, Error> {
        let Some(credentials) = &self.credentials else {
            return Ok(None);
        };
        let mut state = self.state.lock().await;
        match &*state {
            State::Known(token) => Ok(token.clone()),
            State::New => self.log_in(member, credentials, &mut state).await,
        }
    }

    /// Replaces the token `stale`. If several requests find it stale together, only one logs in.
    pub(crate) async fn renewed(
        &self,
        member: &Member,
        stale: Option<Token>,
    ) -> Result<Option<Token>, Error> {
        let Some(credentials) = &self.credentials else {
            return Ok(None);
        };
        let mut state = self.state.lock().await;
        match &*state {
            State::Known(token) if *token != stale => Ok(token.clone()),
            _ => self.log_in(member, credentials, &mut state).await,
        }
    }

    /// Discards `token` after a request with it got no response.
    ///
    /// If the cluster was restored at the same URLs, etcd blocks a request with an old token until
    /// its raft index reaches that of the token. This can take days (`server/auth/simple_token.go`,
    /// `isValidSimpleToken`).
    pub(crate) async fn forget(&self, token: Option<Token>) {
        let mut state = self.state.lock().await;
        if token.is_some() && *state == State::Known(token) {
            *state = State::New;
        }
    }

    /// Replaces the token without making other requests wait. They keep using the old one if the login
    /// fails, as it does without a quorum.
    pub(crate) async fn renew_aside(&self, member: &Member) {
        let (Some(credentials), Ok(_only)) = (&self.credentials, self.renewal.try_lock()) else {
            return;
        };
        let mut renewed = State::New;
        if self.log_in(member, credentials, &mut renewed).await.is_ok() {
            *self.state.lock().await = renewed;
        }
    }

    /// Logs in and returns a new token.
    pub(crate) async fn fresh(&self, member: &Member) -> Result<Option<Token>, Error> {
        let Some(credentials) = &self.credentials else {
            return Ok(None);
        };
        let mut state = self.state.lock().await;
        self.log_in(member, credentials, &mut state).await
    }

    async fn log_in(
        &self,
        member: &Member,
        credentials: &Credentials,
        state: &mut State,
    ) -> Result<Option<Token>, Error> {
        let from_file = |path| self.password.get(|| read_secret_line(path)).ok();
        let password = credentials.password_file().and_then(from_file);
        let request = AuthenticateRequest {
            name: credentials.user().to_owned(),
            password: password.unwrap_or_else(|| credentials.password().to_owned()),
        };
        let within = member.timeouts().command;
        let token = match member.call_once(within, &AUTHENTICATE, request, None).await {
            Ok(answer) => Some(read_token(member, answer.token)?),
            Err(error) if error.etcd_fault() == Some(EtcdFault::AuthNotEnabled) => None,
            Err(error) => return Err(error),
        };
        *state = State::Known(token.clone());
        Ok(token)
    }
}

fn read_token(member: &Member, text: String) -> Result<Token, Error> {
    let mut value = MetadataValue::try_from(text).map_err(|_| Error::Protocol {
        endpoint: member.endpoint().clone(),
        call: AUTHENTICATE.name(),
        what: "an authentication token that is not ASCII",
    })?;
    value.set_sensitive(true);
    Ok(Token(value))
}
