//! A member's token: got when first needed, renewed when etcd no longer knows it.
//!
//! Where authentication turns out to be off, calls go on without a token, as etcd's own client does
//! (`client/v3/client.go`, `getToken`); should it be turned on later, etcd asks for a user, and a
//! token is got then.

use std::fmt;
use std::path::PathBuf;

use rekindle_os::reload::{Reloading, read_secret_line};
use tokio::sync::Mutex;
use tonic::metadata::{Ascii, MetadataValue};

use crate::config::Credentials;
use crate::error::{Error, EtcdFault};
use crate::member::Member;
use crate::proto::etcdserverpb::{AUTHENTICATE, AuthenticateRequest};

/// What etcd gave for user and password. Its `Debug` does not show it.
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

/// Who we are to one member.
pub(crate) struct Session {
    credentials: Option<Credentials>,
    /// The contents of the password file, if there is one.
    password: Reloading<String>,
    state: Mutex<State>,
}

#[derive(PartialEq, Eq)]
enum State {
    /// Nothing was asked yet.
    New,
    /// The answer: a token, or none where authentication is off.
    Known(Option<Token>),
}

impl Session {
    pub(crate) fn new(credentials: Option<Credentials>) -> Self {
        let file = credentials.as_ref().and_then(Credentials::password_file);
        let password = Reloading::new(file.map(PathBuf::from));
        Self { credentials, password, state: Mutex::new(State::New) }
    }

    /// The token to use, asking for one if none was asked for yet.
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

    /// A token other than `stale`. Of calls that find theirs stale at once, one logs in.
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

    /// From now on another one than this is used: a call with it was not answered. Where the cluster was restored under the same
    /// URLs, etcd waits with that until it has as many entries as when it gave the token, which may take days
    /// (`server/auth/simple_token.go`, `isValidSimpleToken`).
    pub(crate) async fn forget(&self, token: Option<Token>) {
        let mut state = self.state.lock().await;
        if token.is_some() && *state == State::Known(token) {
            *state = State::New;
        }
    }

    /// A token that was got just now.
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
