//! Maps archive and storage errors to exit codes and remedies.

use super::{Failure, FailureKind, suggest};
use rekindle_archive::format::Generation;
use rekindle_archive::{
    Error, KeyUnavailableReason, Provider, RekeyError, StoreError, StoreErrorKind,
};
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_os::command::{Input, ShellCommand};
use rekindle_protocol::exit::Code;

const UPGRADE_REMEDY: &str = "upgrade rekindle; the archive is not corrupt";

fn other_point_remedy() -> Advice {
    advice!(
        "choose another restore point from ",
        suggest::list_points(),
        ".\n  If you have a copy of the archive, you can repair this archive from the copy instead"
    )
    .describing([suggest::repair_archive()])
}

/// The archive and the name, if `object` is the file of a restore point's name.
pub(crate) fn split_name_file(object: &str) -> Option<(&str, &str)> {
    object.strip_suffix(".json")?.rsplit_once("/names/").filter(|(_, name)| !name.contains('/'))
}

fn corrupt_archive(message: String) -> Failure {
    Failure::new(Code::BadData, message).of_kind(FailureKind::CorruptArchive)
}

impl From<StoreError> for Failure {
    fn from(fault: StoreError) -> Self {
        let failure = Self::new(store_error_code(fault.kind), fault.to_string());
        let remedy = match fault.kind {
            StoreErrorKind::TooLarge => Some(other_point_remedy()),
            StoreErrorKind::Unsupported => Some(probe_remedy()),
            kind => provider_remedy(&fault).or_else(|| store_error_remedy(kind)).map(Advice::from),
        };
        Self { kind: store_failure_kind(fault.kind).unwrap_or(failure.kind), remedy, ..failure }
    }
}

fn probe_remedy() -> Advice {
    let location = Input::new("LOCATION", "the URL of the bucket and the prefix");
    let probe = ShellCommand::rekindle("archive probe")
        .input(location)
        .purpose("test which requests the storage server supports");
    advice!(
        "run ",
        probe,
        " to see which requests the storage server supports, and omit the options that it lacks"
    )
}

fn store_failure_kind(kind: StoreErrorKind) -> Option<FailureKind> {
    use StoreErrorKind as K;
    match kind {
        K::Full => Some(FailureKind::NoSpace),
        K::TooLarge => Some(FailureKind::CorruptArchive),
        K::Throttled | K::Unavailable | K::Unreachable => Some(FailureKind::StorageUnavailable),
        K::Denied
        | K::UploadDenied
        | K::NoCredentials
        | K::CredentialProcess
        | K::InvalidCredentials
        | K::ExpiredCredentials
        | K::WrongSecret => Some(FailureKind::StorageDenied),
        _ => None,
    }
}

fn store_error_code(kind: StoreErrorKind) -> Code {
    use StoreErrorKind as K;
    match kind {
        K::NotFound | K::NoBucket | K::Unmounted => Code::NotFound,
        K::TooLarge => Code::BadData,
        K::InvalidLocation | K::InvalidOption | K::InvalidEnvironment => Code::Usage,
        K::Throttled | K::Unavailable | K::Unreachable => Code::Transient,
        _ => Code::Failed,
    }
}

fn store_error_remedy(kind: StoreErrorKind) -> Option<&'static str> {
    use StoreErrorKind as K;
    Some(match kind {
        K::NotFound => "check the path",
        K::NoBucket => {
            "check the bucket name, --endpoint-url and --region. Rekindle does not create \
             buckets: create the bucket with your storage provider's tools"
        }
        K::Unmounted => {
            "check that the file system is mounted; nothing was written to the mount point"
        }
        K::Exists => "check the existing file or object of that name; it was not overwritten",
        K::Full => "free up storage space; the partially written data was removed",
        K::Denied => {
            "grant this user permission to read, write, list and delete in the storage location, \
             or run as a user who has these permissions"
        }
        K::ExpiredCredentials => {
            "renew the credentials, session token or shared access signature, and try again"
        }
        K::ClockSkew => {
            "correct this host's clock; signed requests are valid for only a few minutes"
        }
        K::WrongRegion => "set the bucket's region with --region or AWS_REGION",
        K::Certificate => {
            "check the storage server's certificate.\n  - If its CA is unknown, add \
             --store-cacert FILE with the CA's certificate.\n  - If it has expired, renew it.\
             \n  - If it is for another host name, correct --endpoint-url"
        }
        K::Tls => {
            "check the scheme of --endpoint-url: use https:// if the storage server uses \
                   TLS, and http:// if it does not"
        }
        K::NotStorageApi => {
            "check --endpoint-url: the server at that address is not the expected type of object \
             storage"
        }
        K::Unreachable => {
            "check the host and port in --endpoint-url, the proxy settings, and that the storage \
             server is running"
        }
        K::Throttled => "try again later, or limit the transfer rate with --bandwidth",
        K::Unavailable => "check the status of the storage service and the network",
        K::InvalidLocation => {
            "specify a local path, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX"
        }
        K::InvalidOption => {
            "correct the storage setting as described above, and run the command again"
        }
        K::WrongSecret => {
            "check that AWS_SECRET_ACCESS_KEY belongs to the access key, and that no proxy changes \
             the requests"
        }
        K::Archived => {
            "restore the object from its archive storage class (Glacier, or Azure's archive tier) \
             with your provider's tools, then try again; it is not corrupt. Exclude this location \
             from lifecycle rules that archive objects"
        }
        K::Rehydrating => "try again when the blob has been rehydrated, which can take 15 hours",
        K::Kms => {
            "check that the server-side encryption key exists and is enabled, and that these \
             credentials may use it (on S3: kms:GenerateDataKey and kms:Decrypt)"
        }
        K::AccountDisabled => "ask your storage provider to enable the account",
        K::Billing => {
            "check the billing status and spending caps of the account, and that the bucket does \
             not have Requester Pays enabled"
        }
        K::LockNotEnabled => "use a bucket that has object lock enabled, or omit --object-lock",
        K::UploadDenied => {
            "check the Deny statements of the policy. If they require server-side encryption, \
             request it with --sse"
        }
        K::InvalidStorageClass => {
            "choose a storage class that this server offers, or omit --storage-class"
        }
        K::Firewall => {
            "allow this host's address in the network rules of the storage account and in the \
             shared access signature, or connect through a private endpoint"
        }
        K::ServicePerimeter => {
            "run this command inside the VPC Service Controls perimeter, or add an ingress rule \
             for this identity"
        }
        K::Leased => "stop the program that holds a lease on the blob, or break the lease",
        K::UploadTooLarge => "raise the request size limit of the storage server or its proxy",
        K::Retained => {
            "wait until the bucket's retention period ends or the hold is released. Until then the \
             object cannot be deleted or replaced, so give each snapshot a new name"
        }
        K::NoConditionalWrites => {
            "use this storage for plain snapshots, or for an archive that was created or copied \
             there with --single-writer"
        }
        K::EncryptionUnsupported => {
            "configure a key management service on the storage server, or omit --sse and \
             --sse-kms-key-id"
        }
        _ => return None,
    })
}

/// The remedies that depend on the provider.
fn provider_remedy(fault: &StoreError) -> Option<&'static str> {
    use StoreErrorKind as K;
    let provider = Provider::of_url(&fault.object)?;
    Some(match fault.kind {
        K::Denied => match provider {
            Provider::S3 => {
                "grant the S3 credentials permission to read, write, list and delete in this bucket \
                 and prefix"
            }
            Provider::Gcs => {
                "grant this identity permission to read, write, list and delete objects in the bucket, \
                 for example with the role roles/storage.objectUser"
            }
            Provider::Azure => {
                "assign this identity the role Storage Blob Data Contributor, or use a shared access \
                 signature with permission to read, write, list and delete"
            }
        },
        K::CredentialProcess => {
            "run the credential_process command of the AWS profile as this user, and check that it \
             succeeds and prints credentials as JSON"
        }
        K::NoCredentials | K::InvalidCredentials | K::InvalidEnvironment => match provider {
            Provider::S3 if fault.kind == K::NoCredentials => {
                "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or set AWS_PROFILE to a profile with \
                 working credentials"
            }
            Provider::S3 if fault.kind == K::InvalidCredentials => {
                "check that AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or the credentials of the AWS \
                 profile or role, are correct for this storage"
            }
            Provider::S3 => {
                "correct the setting in the flags, in the AWS_* variables, or in the profile that \
                 AWS_PROFILE selects from ~/.aws/config and ~/.aws/credentials"
            }
            Provider::Gcs => {
                "set GOOGLE_APPLICATION_CREDENTIALS to a valid credential file, or check the service \
                 account of this host"
            }
            Provider::Azure => {
                "check AZURE_STORAGE_ACCOUNT and the credential that you use for that account, for \
                 example AZURE_STORAGE_KEY"
            }
        },
        K::Full => "free up storage space, or raise the quota of the bucket or account",
        _ => return None,
    })
}

/// Converts an archive's rejection of host files into a failure with a remedy; `None` for other
/// errors.
pub(crate) fn host_files_failure(error: &Error) -> Option<Failure> {
    let message = error.to_string();
    match error {
        Error::FilesNeedEncryption { .. } => Some(Failure::refused(message).remedy(advice!(
            "use an encrypted archive (",
            suggest::create_archive(),
            "), because these files give full control of the cluster"
        ))),
        Error::FilesTooLarge { .. } => Some(Failure::usage(message).remedy("save fewer paths")),
        Error::InvalidHost { .. } => {
            Some(Failure::usage(message).remedy("set a valid host name with --host"))
        }
        _ => None,
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self { object: error.object().map(Box::from), ..Self::of_archive(error) }
    }
}

impl Failure {
    fn of_archive(error: Error) -> Self {
        if let Some(refused) = host_files_failure(&error) {
            return refused;
        }
        let message = error.to_string();
        match error {
            Error::Store(fault) => fault.into(),
            Error::InvalidSnapshot(error) => error.into(),
            Error::Interrupted => Self::interrupted(),
            Error::NoArchive { place } => {
                let init = ShellCommand::rekindle("archive init")
                    .location(place)
                    .input_flag("--recipient", suggest::PUBLIC_KEY)
                    .purpose("create an encrypted archive");
                Self::new(Code::NotFound, message).of_kind(FailureKind::NoArchive).remedy(advice!(
                    "check the path. To create a new, empty archive instead, run ",
                    init,
                    suggest::RECIPIENT_HINT
                ))
            }
            Error::ArchiveExists { .. } | Error::NotEmpty { .. } => Self::refused(message)
                .remedy("choose a location that is empty or does not exist yet"),
            Error::UnsupportedVersion { .. } | Error::UnsupportedFeature { .. } => {
                Self::refused(message).remedy(UPGRADE_REMEDY)
            }
            Error::Corrupt { fault, .. } if fault.is_too_new() => {
                Self::refused(message).remedy(UPGRADE_REMEDY)
            }
            Error::Missing { .. } | Error::LogMissing { .. } | Error::LogMismatch { .. } => {
                corrupt_archive(message).remedy(other_point_remedy())
            }
            Error::Replaced { .. } => Self::new(Code::Transient, message).remedy(
                "specify only a time or a revision, so that the replacement backup is selected \
                 automatically; or select the replacement by name",
            ),
            Error::Forked { revision, .. } => {
                let before = revision.get().saturating_sub(1);
                Self::new(Code::BadData, message).remedy(advice::alternative(format!(
                    "restore the last revision before the conflict with --to-revision {before} \
                     (the archive does not show which of the conflicting versions is correct)"
                )))
            }
            Error::Json { ref object, .. } if object.ends_with("archive.json") => {
                corrupt_archive(message).remedy(
                    "copy archive.json from a copy of the archive (this file never changes). The \
                     rest of the archive was not checked",
                )
            }
            Error::Json { ref object, .. } if object.contains("/keys/") => corrupt_archive(message)
                .remedy(advice!(
                    "recover the keys from a copy of the archive: ",
                    suggest::repair_archive()
                )),
            Error::Json { ref object, .. }
                if let Some((archive, name)) = split_name_file(object) =>
            {
                let remove = ShellCommand::rekindle("archive remove-name").location(archive);
                corrupt_archive(message).remedy(advice!(
                    "do one of these:\n  - If you have a copy of the archive (COPY), run ",
                    suggest::repair_archive(),
                    format!("\n  - Otherwise, remove only the name {name:?} with "),
                    remove.arg(name).purpose("remove the name")
                ))
            }
            Error::Corrupt { .. } | Error::Json { .. } | Error::Misplaced { .. } => {
                corrupt_archive(message).remedy(other_point_remedy())
            }
            Error::Spool { .. } | Error::Journal { .. } => spool_failure(message),
            error => match (of_writing(&error), explain_key_error(&error)) {
                (Some((code, remedy)), _) => Self::new(code, message).remedy(remedy),
                (None, Some((code, remedy))) => {
                    let kind = key_failure_kind(&error, code);
                    Self::new(code, message).of_kind(kind).remedy(remedy)
                }
                (None, None) => Self::new(Code::Failed, message),
            },
        }
    }
}

fn spool_failure(message: String) -> Failure {
    Failure::new(Code::Failed, message).remedy(advice!(
        "check the free space and permissions of the staging directory",
        advice::alternative(", or choose another with --spool"),
        ". Each continuous backup process needs its own staging directory"
    ))
}

/// The exit code and remedy for an error that occurs while writing a backup.
fn of_writing(error: &Error) -> Option<(Code, &'static str)> {
    Some(match error {
        Error::Lagging => (
            Code::Transient,
            "list all members in --endpoints so that an up-to-date member can be used, and \
             try again",
        ),
        Error::TimeLimitExceeded | Error::Vanished { .. } => {
            (Code::Transient, "run the command again, which will write a full base backup")
        }
        Error::ClockAhead { .. } => (
            Code::Refused,
            "correct the clock that is wrong; otherwise recent restore points may be treated \
             as old",
        ),
        Error::WriterSuperseded { .. } => (
            Code::Refused,
            "stop either this process or the other process that writes to the archive; an archive \
             allows only one writer at a time",
        ),
        Error::SecondWriter { .. } => (
            Code::Refused,
            "run continuous backup on one host only, or give each host its own archive. To move \
             it to this host, first stop it on the other one",
        ),
        Error::ClaimMissing { .. } => (
            Code::NotFound,
            "check that the archive's file system is mounted, and never delete files from an \
             archive manually",
        ),
        _ => return None,
    })
}

fn key_failure_kind(error: &Error, code: Code) -> FailureKind {
    match error {
        _ if code == Code::BadData => FailureKind::CorruptArchive,
        Error::KeyUnavailable { .. }
        | Error::WrongIdentity { .. }
        | Error::NoSigningKey { .. }
        | Error::UntrustedSigningKey { .. } => FailureKind::WrongKey,
        _ => code.into(),
    }
}

/// The exit code and remedy for an error about encryption or signing keys.
fn explain_key_error(error: &Error) -> Option<(Code, Advice)> {
    let rekey = || ShellCommand::rekindle("archive rekey").input(Input::ARCHIVE);
    Some(match error {
        Error::KeyUnavailable { why, generation, .. } => explain_decrypt_error(why, *generation),
        Error::WrongIdentity { .. } => (
            Code::Refused,
            "set --identity to a private key file of this archive.\n  To find the file, compare \
             the public key inside it with the public keys that `rekindle archive init` printed"
                .into(),
        ),
        Error::KeyFileMissing { .. } => (
            Code::BadData,
            advice!(
                "recover the encrypted keys from a copy of the archive: ",
                suggest::repair_archive(),
                ". Without them, the archive cannot be decrypted"
            ),
        ),
        Error::KeysChanged { .. } => (
            Code::Transient,
            "run the command again with --fingerprint set to the fingerprint of the new keys"
                .into(),
        ),
        Error::InvalidKeyFile { .. } => (
            Code::BadData,
            advice!(
                "do one of these:\n  - If you have a copy of the archive (COPY), run ",
                suggest::repair_archive(),
                "\n  - If you have another private key of this archive, pass it with --identity"
            ),
        ),
        Error::KeyMismatch { .. } | Error::Unendorsed { .. } => (
            Code::Refused,
            advice!(
                "check who has write access to the storage, and compare the fingerprint with the \
                 one printed by ",
                advice::mention("archive init"),
                " or ",
                advice::mention("archive rekey"),
                ". Then recover archive.json and keys/ from a copy of the archive"
            ),
        ),
        Error::NotEncrypted { .. } | Error::Unsigned { .. } | Error::WrongSignature { .. } => (
            Code::BadData,
            advice!(
                "investigate who wrote this object, and choose another restore point from ",
                suggest::list_points()
            ),
        ),
        Error::NoSigningKey { .. } => (
            Code::Usage,
            "specify the signing key file with --signing-key or REKINDLE_SIGNING_KEY".into(),
        ),
        Error::UntrustedSigningKey { .. } => (
            Code::Refused,
            advice!(
                "use another signing key, or authorize this key with ",
                rekey()
                    .input_flag("--add-signer", suggest::PUBLIC_KEY)
                    .purpose("authorize the signing key")
            ),
        ),
        Error::NoRecipients => (
            Code::Usage,
            "specify the public keys to encrypt to with --recipient, or create a key pair with \
             --generate-keys"
                .into(),
        ),
        Error::Rekey(RekeyError::Unencrypted) => (
            Code::Refused,
            "create a new, encrypted archive with --recipient or --generate-keys".into(),
        ),
        Error::Rekey(RekeyError::ConcurrentChange) => (
            Code::Transient,
            advice!(
                "review the plan again with ",
                rekey().arg("--dry-run").purpose("show the current keys and the plan")
            ),
        ),
        Error::Rekey(_) => (Code::Usage, advice!("see ", advice::mention("archive rekey --help"))),
        _ => return None,
    })
}

fn explain_decrypt_error(why: &KeyUnavailableReason, generation: Generation) -> (Code, Advice) {
    match why {
        KeyUnavailableReason::NoIdentity => (
            Code::Usage,
            "specify a private key file for this archive with --identity or REKINDLE_IDENTITY".into(),
        ),
        KeyUnavailableReason::OtherRecipients { open }
            if open.iter().all(|it| *it > generation) =>
        {
            (
                Code::Refused,
                "use a private key that was a recipient when this backup was written; the given key \
             was added later and cannot decrypt older backups".into(),
            )
        }
        KeyUnavailableReason::OtherRecipients { .. } => (
            Code::Refused,
            "your key was removed before this backup was written. Do one of these:\n  - Set \
             --identity to a key that the archive still uses.\n  - Choose a restore point from \
             before the key was removed".into(),
        ),
        _ => (
            Code::BadData,
            advice!("recover the archive's keys/ directory from a copy: ", suggest::repair_archive()),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remedy_fits_the_cause_and_the_provider() {
        use StoreErrorKind as K;
        for (kind, scheme, wanted, unwanted) in [
            (K::Unsupported, "s3", "archive probe", "--single-writer"),
            (K::NoConditionalWrites, "s3", "--single-writer", "--sse"),
            (K::EncryptionUnsupported, "s3", "--sse", "--single-writer"),
            (K::InvalidOption, "s3", "storage setting", "BUCKET"),
            (K::InvalidEnvironment, "s3", "AWS_PROFILE", "BUCKET"),
            (K::CredentialProcess, "s3", "credential_process", "GOOGLE"),
            (K::NoCredentials, "s3", "AWS_ACCESS_KEY_ID", "AZURE"),
            (K::NoCredentials, "gs", "GOOGLE_", "AWS"),
            (K::InvalidCredentials, "az", "AZURE_", "AWS"),
        ] {
            let object = format!("{scheme}://bucket/a");
            let cause = String::new();
            let failure = Failure::from(StoreError { doing: "reading", object, kind, cause });
            let remedy = failure.remedy_text();
            assert!(remedy.contains(wanted) && !remedy.contains(unwanted), "{kind:?}: {remedy}");
        }
    }
}
