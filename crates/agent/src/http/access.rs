//! Authentication and authorization of HTTP requests.
//!
//! Invariants: a remote request needs TLS and an authenticated user; cross-origin browser requests
//! are refused; tokens are stored only as hashes, compared in constant time, and never logged.

use crate::config::{Access, Http, Role};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

/// Minimum token length in bytes. Shorter tokens could be guessed.
const TOKEN_MIN: usize = 16;
/// Lifetime of a browser session.
const SESSION_MAX: Duration = Duration::from_secs(12 * 3600);
const SESSIONS_MAX: usize = 1000;
/// Name of the session cookie.
pub(super) const COOKIE: &str = "rekindle";

/// Access requirement of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Needs {
    /// No checks at all. Used for metrics and the liveness probe, which any client that can connect
    /// may read.
    Open,
    /// No authentication, but the origin and TLS checks apply. Used for the sign-in page and static
    /// assets.
    Nobody,
    /// The user must have this role.
    Role(Role),
    /// The user must be listed in the configuration. Backup contents must not be visible to every
    /// local client, which includes every pod on the host network.
    Named,
}

/// The user who made a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Who {
    /// User name from the configuration. `None` for anonymous access.
    pub name: Option<String>,
    /// Roles granted to the user.
    pub roles: BTreeSet<Role>,
}

impl Who {
    /// Whether the user has `role`.
    #[must_use]
    pub fn may(&self, role: Role) -> bool {
        self.roles.contains(&role)
    }
}

/// The request properties that access control depends on.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Asking<'a> {
    /// IP address of the connection's peer.
    pub from: Option<IpAddr>,
    pub has_tls: bool,
    /// Whether the request has proxy headers, in which case `from` is not the client's address.
    pub is_forwarded: bool,
    /// The common name of the client certificate.
    pub certificate: Option<&'a str>,
    pub host: Option<&'a str>,
    pub origin: Option<&'a str>,
    /// The `Sec-Fetch-Site` header, in which a browser states how the initiating page relates to
    /// this one.
    pub site: Option<&'a str>,
    pub authorization: Option<&'a str>,
    pub cookie: Option<&'a str>,
    /// Whether the HTTP method can change state.
    pub changes: bool,
}

/// Reason for refusing a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The `Host` header is not allowed. This prevents DNS rebinding.
    Host,
    /// A page of another origin initiated the request.
    Origin,
    /// The request is remote, and either does not use TLS or no users are configured.
    Elsewhere,
    /// Credentials are missing or invalid.
    Unknown,
    /// The route requires a configured user, but no users are configured.
    Nameless,
    /// The user does not have this role.
    Role(Role),
}

impl Refusal {
    pub(super) fn status(self) -> u16 {
        match self {
            Self::Host => 421,
            Self::Origin | Self::Elsewhere | Self::Nameless | Self::Role(_) => 403,
            Self::Unknown => 401,
        }
    }

    /// Returns the error message and the remedy.
    pub(super) fn words(self) -> (String, &'static str) {
        match self {
            Self::Host => (
                "the host name in the request is not allowed".to_owned(),
                "connect to localhost, or add the host name to http.allowedHosts in the \
                 configuration",
            ),
            Self::Origin => (
                "cross-origin requests are not allowed".to_owned(),
                "open the dashboard directly and repeat the action",
            ),
            Self::Elsewhere => (
                "remote access requires TLS and a configured user".to_owned(),
                "set http.tls and http.access in the configuration, or use an SSH tunnel: ssh -L \
                 8379:127.0.0.1:8379 HOST",
            ),
            Self::Unknown => (
                "authentication is required".to_owned(),
                "send a token from http.access in the header `Authorization: Bearer TOKEN`",
            ),
            Self::Nameless => (
                "only users listed in http.access can view the contents of backups".to_owned(),
                "add a user with a token of at least 16 characters to the configuration, then \
                 sign in: http: {access: [{name: NAME, token: TOKEN}]}",
            ),
            Self::Role(role) => (
                format!("permission denied: this request requires the role {}", role.name()),
                "add the role to your user under http.access in the configuration",
            ),
        }
    }
}

/// A configured user. The token is stored only as a hash.
#[derive(Clone, Debug)]
struct Known {
    name: String,
    token: Option<blake3::Hash>,
    certificate: Option<String>,
    roles: BTreeSet<Role>,
}

/// Access rules built from the `http` section of the configuration.
#[derive(Clone, Debug, Default)]
pub(super) struct Rules {
    known: Vec<Known>,
    /// Allowed host names, in lower case and without ports.
    hosts: BTreeSet<String>,
}

impl Rules {
    /// Builds the rules for an agent that listens on `own`. Also returns a message for each
    /// unusable token.
    pub(super) fn new(
        http: &Http,
        own: SocketAddr,
        env: &dyn Fn(&str) -> Option<String>,
    ) -> (Self, Vec<String>) {
        let mut faults = Vec::new();
        let mut known = Vec::new();
        for Access { name, token, certificate, roles } in &http.access {
            let token = match token.as_ref().map(|token| token.reveal(env)) {
                Some(Ok(token)) if token.len() >= TOKEN_MIN => Some(blake3::hash(token.as_bytes())),
                Some(Ok(_)) => {
                    faults.push(format!(
                        "the token of user {name} is shorter than {TOKEN_MIN} characters"
                    ));
                    None
                }
                Some(Err(fault)) => {
                    faults.push(format!("cannot read the token of user {name}: {fault}"));
                    None
                }
                None => None,
            };
            let (name, certificate) = (name.clone(), certificate.clone());
            let roles = roles.iter().copied().chain([Role::View]).collect();
            known.push(Known { name, token, certificate, roles });
        }
        let mut hosts: BTreeSet<_> = http.hosts.iter().map(|host| host.to_lowercase()).collect();
        hosts.extend(["localhost", "127.0.0.1", "[::1]"].map(str::to_owned));
        hosts.insert(match own.ip() {
            IpAddr::V6(ip) => format!("[{ip}]"),
            IpAddr::V4(ip) => ip.to_string(),
        });
        (Self { known, hosts }, faults)
    }

    /// Whether any users are configured, which makes authentication mandatory.
    pub(super) fn asks_who(&self) -> bool {
        !self.known.is_empty()
    }

    /// Returns the requesting user if the request satisfies `needs`.
    pub(super) fn decide(
        &self,
        asking: &Asking<'_>,
        needs: Needs,
        sessions: &Sessions,
        now: Instant,
    ) -> Result<Who, Refusal> {
        self.check_browser(asking)?;
        let is_here = asking.from.is_some_and(|from| from.to_canonical().is_loopback());
        let is_here = is_here && !asking.is_forwarded;
        let may_come = asking.has_tls && self.asks_who();
        if !(is_here || may_come) {
            return Err(Refusal::Elsewhere);
        }
        let who = self.who(asking, sessions, now);
        match (needs, who) {
            (Needs::Open | Needs::Nobody, who) => Ok(who.unwrap_or_default()),
            (_, None) => Err(Refusal::Unknown),
            (Needs::Named, Some(who)) if who.name.is_none() => Err(Refusal::Nameless),
            (Needs::Role(role), Some(who)) if !who.may(role) => Err(Refusal::Role(role)),
            (_, Some(who)) => Ok(who),
        }
    }

    /// Refuses unknown host names and cross-origin requests, so that a foreign web page cannot read
    /// or change anything.
    fn check_browser(&self, asking: &Asking<'_>) -> Result<(), Refusal> {
        let host = asking.host.unwrap_or_default();
        if !self.hosts.contains(&without_port(host).to_lowercase()) {
            return Err(Refusal::Host);
        }
        let scheme = if asking.has_tls { "https" } else { "http" };
        let own = format!("{scheme}://{host}");
        let is_foreign = asking.origin.is_some_and(|origin| !origin.eq_ignore_ascii_case(&own));
        let is_led = asking.changes && asking.site.is_some_and(|site| site != "same-origin");
        if is_foreign || is_led { Err(Refusal::Origin) } else { Ok(()) }
    }

    fn who(&self, asking: &Asking<'_>, sessions: &Sessions, now: Instant) -> Option<Who> {
        if !self.asks_who() {
            return Some(Who { name: None, roles: BTreeSet::from([Role::View]) });
        }
        if let Some(authorization) = asking.authorization {
            // Invalid credentials do not fall back to a certificate or a session.
            return self.of_token(authorization.strip_prefix("Bearer ")?.trim());
        }
        let of_certificate = asking.certificate.and_then(|shown| {
            self.known.iter().find(|known| known.certificate.as_deref() == Some(shown))
        });
        let name = || sessions.name(asking.cookie?, now);
        let of_session = || self.known.iter().find(|known| Some(&known.name) == name().as_ref());
        of_certificate.or_else(of_session).map(Known::who)
    }

    /// Returns the user who owns `token`.
    pub(super) fn of_token(&self, token: &str) -> Option<Who> {
        // `blake3::Hash` compares in constant time.
        let shown = blake3::hash(token.as_bytes());
        self.known.iter().find(|known| known.token == Some(shown)).map(Known::who)
    }
}

impl Known {
    fn who(&self) -> Who {
        Who { name: Some(self.name.clone()), roles: self.roles.clone() }
    }
}

fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    }
}

/// Browser sessions: the user name and expiry time, by hash of the session secret.
#[derive(Debug, Default)]
pub(super) struct Sessions(BTreeMap<[u8; 32], (String, Instant)>);

impl Sessions {
    /// Starts a session for a user and returns the cookie value. At the session limit, the oldest
    /// session is evicted.
    pub(super) fn begin(&mut self, name: &str, now: Instant) -> Option<String> {
        let mut secret = [0; 32];
        getrandom::fill(&mut secret).ok()?;
        let secret = blake3::Hash::from_bytes(secret).to_hex().to_string();
        self.0.retain(|_, (_, until)| *until > now);
        if self.0.len() >= SESSIONS_MAX {
            let first = self.0.iter().min_by_key(|(_, (_, until))| *until).map(|(key, _)| *key);
            first.map(|key| self.0.remove(&key));
        }
        self.0.insert(key(&secret), (name.to_owned(), now + SESSION_MAX));
        Some(secret)
    }

    /// Ends the session named in a `Cookie` header.
    pub(super) fn end(&mut self, cookies: &str) {
        if let Some(secret) = value(cookies) {
            self.0.remove(&key(secret));
        }
    }

    fn name(&self, cookies: &str, now: Instant) -> Option<String> {
        let (name, until) = self.0.get(&key(value(cookies)?))?;
        (now < *until).then(|| name.clone())
    }
}

fn key(secret: &str) -> [u8; 32] {
    *blake3::hash(secret.as_bytes()).as_bytes()
}

fn value(cookies: &str) -> Option<&str> {
    let mut pairs = cookies.split(';').filter_map(|pair| pair.trim().split_once('='));
    pairs.find(|(name, _)| *name == COOKIE).map(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: &str = "0123456789abcdef-of-ops";

    fn rules(with_access: bool) -> Rules {
        let mut http = Http { hosts: vec!["Node-1".to_owned()], ..Http::default() };
        if with_access {
            let yaml = format!(
                "access:\n- {{name: ops, token: {TOKEN}, roles: [operate]}}\n- {{name: alice, certificate: al}}\n"
            );
            http.access = serde_saphyr::from_str::<Http>(&yaml).unwrap().access;
        }
        let own = "10.0.0.7:8379".parse().unwrap();
        let (rules, faults) = Rules::new(&http, own, &|_| None);
        assert_eq!(faults, Vec::<String>::new());
        rules
    }

    fn here<'a>() -> Asking<'a> {
        let from = Some("127.0.0.1".parse().unwrap());
        Asking { from, host: Some("localhost:8379"), ..Asking::default() }
    }

    #[track_caller]
    fn check(with_access: bool, asking: Asking<'_>, role: Role, want: Result<&str, Refusal>) {
        let rules = rules(with_access);
        let found = rules.decide(&asking, Needs::Role(role), &Sessions::default(), Instant::now());
        let found = found.map(|who| who.name.unwrap_or_default());
        assert_eq!(found.as_deref().map_err(|refusal| *refusal), want);
    }

    #[test]
    fn whoever_is_here_may_look_where_nobody_is_named() {
        check(false, here(), Role::View, Ok(""));
        check(false, here(), Role::Operate, Err(Refusal::Role(Role::Operate)));
        check(false, here(), Role::SeeSecrets, Err(Refusal::Role(Role::SeeSecrets)));
        check(true, here(), Role::View, Err(Refusal::Unknown));
        // A proxied request only appears to be local.
        check(false, Asking { is_forwarded: true, ..here() }, Role::View, Err(Refusal::Elsewhere));
    }

    #[test]
    fn from_elsewhere_it_takes_tls_and_somebody() {
        let from = Some("10.0.0.9".parse().unwrap());
        let bearer = format!("Bearer {TOKEN}");
        let there = Asking { from, host: Some("node-1:8379"), ..Asking::default() };
        check(false, there, Role::View, Err(Refusal::Elsewhere));
        check(false, Asking { has_tls: true, ..there }, Role::View, Err(Refusal::Elsewhere));
        let shown = Asking { authorization: Some(&bearer), ..there };
        check(true, shown, Role::View, Err(Refusal::Elsewhere));
        let by_tls = Asking { has_tls: true, ..shown };
        check(true, by_tls, Role::View, Ok("ops"));
        check(true, by_tls, Role::Operate, Ok("ops"));
        check(true, by_tls, Role::SeeSecrets, Err(Refusal::Role(Role::SeeSecrets)));
        let certificate = Asking { has_tls: true, certificate: Some("al"), ..there };
        check(true, certificate, Role::View, Ok("alice"));
        check(true, certificate, Role::Operate, Err(Refusal::Role(Role::Operate)));
        // A valid certificate does not compensate for an invalid token.
        let both = Asking { authorization: Some("Bearer x"), ..certificate };
        check(true, both, Role::View, Err(Refusal::Unknown));
    }

    /// Covers DNS rebinding and cross-origin requests.
    #[test]
    fn pages_of_others_are_refused() {
        let host = |host| Asking { host: Some(host), ..here() };
        for good in ["LOCALHOST", "127.0.0.1:1", "[::1]:8379", "node-1", "10.0.0.7:8379"] {
            check(false, host(good), Role::View, Ok(""));
        }
        for bad in ["evil.example", "localhost.evil.example:8379", "", "8379"] {
            check(false, host(bad), Role::View, Err(Refusal::Host));
        }
        let origin = |origin| Asking { origin: Some(origin), ..here() };
        check(false, origin("http://localhost:8379"), Role::View, Ok(""));
        for bad in ["http://localhost", "https://localhost:8379", "null", "http://evil.example"] {
            check(false, origin(bad), Role::View, Err(Refusal::Origin));
        }
        let led = Asking { site: Some("cross-site"), ..here() };
        check(false, led, Role::View, Ok(""));
        check(false, Asking { changes: true, ..led }, Role::View, Err(Refusal::Origin));
    }

    #[test]
    fn a_browser_is_known_by_its_cookie_for_a_while() {
        let (rules, now) = (rules(true), Instant::now());
        let mut sessions = Sessions::default();
        let name = rules.of_token(TOKEN).unwrap().name.unwrap();
        let secret = sessions.begin(&name, now).unwrap();
        let cookie = format!("other=1; {COOKIE}={secret}");
        let asking = Asking { cookie: Some(&cookie), ..here() };
        let decide = |sessions: &Sessions, now| {
            rules.decide(&asking, Needs::Role(Role::Operate), sessions, now).map(|who| who.name)
        };
        assert_eq!(decide(&sessions, now), Ok(Some("ops".to_owned())));
        assert_eq!(decide(&sessions, now + SESSION_MAX), Err(Refusal::Unknown));
        sessions.end(&cookie);
        assert_eq!(decide(&sessions, now), Err(Refusal::Unknown));
        for _ in 0..2 * SESSIONS_MAX {
            sessions.begin("ops", now).unwrap();
        }
        assert_eq!(sessions.0.len(), SESSIONS_MAX);
    }
}
