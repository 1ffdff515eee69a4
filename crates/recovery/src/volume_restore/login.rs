//! Checks that the restore's credentials are valid in the backup, and sets root's password.

use super::USER_REMEDY;
use rekindle_ops::access::cluster::env_var;
use rekindle_ops::restore::data_dir::Preview;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_protocol::restore_job::{Request, SpecAdvice};

const ROOT: &str = "root";
/// etcd's default of `--bcrypt-cost`.
const BCRYPT_COST: u32 = 10;

/// The user and the password of the configuration, if it has both.
fn credentials(context: &Context) -> Result<Option<(&str, String)>, Failure> {
    let login = context.cluster().and_then(|it| it.user.as_deref().zip(it.password.as_ref()));
    let Some((user, password)) = login else { return Ok(None) };
    Ok(Some((user, password.reveal(&env_var).map_err(Failure::usage)?)))
}

/// The password that root gets in the restored data, if the request replaces it.
fn new_root_password(context: &Context, request: &Request) -> Result<Option<String>, Failure> {
    if !request.resets_root_password {
        return Ok(None);
    }
    match credentials(context)? {
        Some((ROOT, password)) => Ok(Some(password)),
        _ => Err(Failure::refused(
            "spec.resetRootPassword requires the user name \"root\" and its password in spec.etcd",
        )
        .remedy(
            "create a new EtcdRestore with spec.etcd.username set to root. Set \
             spec.etcd.userSecretRef to a Secret with root's current password",
        )),
    }
}

/// The hash of [`new_root_password`]. The salt follows from the restore's ID, so all members get the
/// same hash, and it never passes through a status or a Job's manifest, which more people can read.
pub(super) fn root_password_hash(
    context: &Context,
    request: &Request,
) -> Result<Option<String>, Failure> {
    let Some(password) = new_root_password(context, request)? else { return Ok(None) };
    let mut salt = [0; 16];
    blake3::Hasher::new().update(request.id.as_bytes()).finalize_xof().fill(&mut salt);
    let hash = bcrypt::hash_with_salt(password, BCRYPT_COST, salt)
        .map_err(|error| Failure::usage(format!("cannot hash root's password: {error}")))?;
    Ok(Some(hash.format_for_version(bcrypt::Version::TwoA)))
}

/// Refuses a restore that would be rolled back only because its result cannot be checked.
pub(super) fn ensure_can_verify(
    context: &Context,
    request: &Request,
    found: &Preview,
) -> Result<(), Failure> {
    let is_replaced = new_root_password(context, request)?.is_some();
    if !found.facts.auth.enabled {
        return Ok(());
    }
    let refuse = |reason: &str| {
        Failure::refused(format!("authentication is enabled in the backup, and {reason}"))
            .remedy(USER_REMEDY)
    };
    let Some((name, password)) = credentials(context)? else {
        if context.cluster().is_some_and(|it| it.user.is_some() || it.cert.is_some()) {
            return Ok(());
        }
        return Err(refuse(
            "there is no user or client certificate with which to verify the restored members",
        ));
    };
    let Some(user) = found.users.iter().find(|user| user.name == name.as_bytes()) else {
        return Err(refuse(&format!("user \"{name}\" does not exist in that backup")));
    };
    if !user.has_root_role {
        return Err(refuse(&format!("user {name} lacks the root role in that backup")));
    }
    // Only etcd can judge a hash in an unknown form.
    let is_valid = || {
        !user.password_hash.is_empty()
            && bcrypt::verify(&password, &String::from_utf8_lossy(&user.password_hash))
                .unwrap_or(true)
    };
    if is_replaced || is_valid() {
        return Ok(());
    }
    let failure = refuse(&format!(
        "the password of user \"{name}\" in that backup differs from the one in the Secret"
    ));
    Err(if name == ROOT {
        failure.remedy(format!(
            "to keep root's current password, {}. To use the password that root had at the time \
             of the backup, put it in the Secret",
            SpecAdvice::ResetRootPassword
        ))
    } else {
        failure
    })
}
