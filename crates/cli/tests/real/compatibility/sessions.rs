//! Replays recorded command lines: exit codes, machine-readable output, environment variables and archives.

use crate::capture::api_server;
use crate::compatibility::golden::{self, Release, Scratch, for_each_release};
use crate::compatibility::schema::{add_shape, elements, fields};
use crate::harness::{BINARY, Background, DEADLINE};
use crate::restore::command::KEEP_REVISION;
use rekindle_testkit::content::files;
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::stores::S3Server;
use rekindle_testkit::{HeldPort, Version};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::mpsc::channel;
use std::time::Instant;

/// The sessions that have recorded the HashKV or the history of restored data. Version 0.4 and earlier
/// did not bump its revision, so their `restore` declines the bump.
const RECORDED_WITHOUT_BUMP: [&str; 3] = ["archives", "histories", "names"];

/// The fields and types in a command's output.
fn shape(format: &str, output: &str) -> BTreeSet<String> {
    let kind = |text: &str| if text.parse::<f64>().is_ok() { "number" } else { "text" };
    let mut lines = BTreeSet::new();
    match format {
        "json" => {
            let json = serde_json::Deserializer::from_str(output);
            json.into_iter().for_each(|value| add_shape(&value.unwrap(), "", &mut lines));
        }
        "fields" => {
            for (name, value) in output.lines().filter_map(|line| line.split_once(" : ")) {
                let name = name.trim_matches('"');
                lines.extend([name.to_owned(), format!("{name}: {}", kind(value))]);
            }
        }
        _ => {
            let columns = output.lines().next().unwrap_or_default().split(", ").enumerate();
            lines.extend(columns.map(|(number, it)| format!("{number}: {}", kind(it))));
        }
    }
    lines
}

fn lost_fields(step: &Value, output: &str) -> Vec<String> {
    let Some(format) = step["format"].as_str() else { return Vec::new() };
    let recorded = elements(&step["shape"]).iter().map(|it| it.as_str().unwrap().to_owned());
    golden::lost(&recorded.collect(), &shape(format, output))
}

/// The text that a step describes: the JSON of its `failure`, or else standard output.
fn described_text(step: &Value, output: &Output) -> String {
    if step["failure"] == true {
        let is_failure = |line: &&str| {
            serde_json::from_str::<Value>(line).is_ok_and(|json| json["rekindle"] == "failure")
        };
        let stderr = String::from_utf8_lossy(&output.stderr);
        return stderr.lines().find(is_failure).unwrap_or("null").to_owned();
    }
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Runs a command to its end, and returns how it differs from the recording.
fn differences(step: &Value, mut command: Command) -> Vec<String> {
    if let Some(input) = step["input"].as_str() {
        let path = command.get_current_dir().unwrap().join(input);
        command.stdin(File::open(path).unwrap());
    }
    differences_of_output(step, &command.output().unwrap())
}

/// How the exit code and the output of a command differ from the recording.
pub fn differences_of_output(step: &Value, output: &Output) -> Vec<String> {
    let stdout = described_text(step, output);
    if step["exit"] != output.status.code().unwrap() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return vec![format!("{}, not {}: {stderr}", output.status, step["exit"])];
    }
    differences_of_text(step, &stdout)
}

/// How a command's output, or the body of a response, differs from the recording.
pub fn differences_of_text(step: &Value, stdout: &str) -> Vec<String> {
    let mut found = lost_fields(step, stdout);
    if step["stdout"].as_str().is_some_and(|recorded| recorded != stdout) {
        found.push(format!("printed {stdout:?}, not {}", step["stdout"]));
    }
    for name in elements(&step["planSteps"]) {
        let report: Value = serde_json::from_str(stdout).unwrap();
        if elements(&report["plan"]["steps"]).iter().all(|planned| planned["step"] != *name) {
            found.push(format!("the plan lacks the step {name}"));
        }
    }
    for (name, recorded) in fields(&step["values"]) {
        // A name is a top-level field or a JSON pointer.
        let pointer = format!("/{}", name.trim_start_matches('/'));
        let document: Value = serde_json::from_str(stdout).unwrap();
        let current = document.pointer(&pointer).unwrap_or(&Value::Null);
        if current != recorded {
            found.push(format!("{name} is {current}, not {recorded}"));
        }
    }
    found
}

/// Runs a command that has no end until it has printed all recorded fields.
fn differences_of_stream(step: &Value, mut command: Command) -> Vec<String> {
    let (reader, writer) = std::io::pipe().unwrap();
    if step["log"] == true {
        command.stdout(Stdio::null()).stderr(writer);
    } else {
        command.stdout(writer).stderr(Stdio::null());
    }
    let _running = Background(command.spawn().unwrap());
    // The command holds the pipe open, which would hide an early exit.
    drop(command);
    let (send, lines) = channel();
    std::thread::spawn(move || {
        BufReader::new(reader).lines().map_while(Result::ok).try_for_each(|it| send.send(it))
    });
    let (deadline, mut output) = (Instant::now() + DEADLINE, String::new());
    while !lost_fields(step, &output).is_empty()
        && let Ok(line) = lines.recv_timeout(deadline.saturating_duration_since(Instant::now()))
    {
        output += &line;
    }
    lost_fields(step, &output)
}

/// Adds the variables and arguments of a recorded line to a command.
pub fn add_words(command: &mut Command, line: &str, placeholders: &[(&str, &str)]) {
    let fill = |word: &str| {
        placeholders.iter().fold(word.to_owned(), |word, (name, value)| word.replace(name, value))
    };
    for word in line.split(' ') {
        match word.split_once('=').filter(|_| word.starts_with(char::is_uppercase)) {
            Some((name, value)) => command.env(name, fill(value)),
            None => command.arg(fill(word)),
        };
    }
}

/// Whether a step records what a prune without `--pitr-window` deletes. Up to 0.4, such a prune kept no change log.
fn expects_no_pitr_window(step: &Value) -> bool {
    let line = step["run"].as_str().unwrap();
    line.contains("archive prune ")
        && line.contains(" --keep-")
        && !line.contains("--pitr-window")
        && step["values"].is_object()
}

/// Adapts a step that has recorded a default which was changed on purpose.
fn ask_for_earlier_defaults(session: &str, line: &str, step: &Value, command: &mut Command) {
    if RECORDED_WITHOUT_BUMP.contains(&session) && line.split(' ').any(|word| word == "restore") {
        command.arg(KEEP_REVISION);
    }
    if expects_no_pitr_window(step) {
        command.arg("--pitr-window=0");
    }
}

/// Runs a session in `scratch`. `prepare` takes each step that is no command of Rekindle.
pub fn replay_in(
    scratch: &Scratch,
    release: Release,
    session: &str,
    more_placeholders: &[(&str, &str)],
    prepare: impl Fn(&Value),
) {
    let (closed, etcd) = (HeldPort::new(), Version::LATEST.binary("etcd"));
    let placeholders = [
        ("{dir}", scratch.root()),
        ("{golden}", release.directory),
        ("{etcd}", etcd.to_str().unwrap()),
        ("{closed}", &format!("http://127.0.0.1:{}", closed.number())),
        ("{closed-tls}", &format!("https://127.0.0.1:{}", closed.number())),
    ];
    let placeholders = [&placeholders, more_placeholders].concat();
    let mut found = Vec::new();
    for step in release.list(&format!("sessions/{session}.json")) {
        let Some(line) = step["run"].as_str() else {
            prepare(&step);
            continue;
        };
        let mut command = scratch.rekindle(&[]);
        add_words(&mut command, line, &placeholders);
        // The sessions of 0.4.0 and later state these settings themselves.
        if ![Release::SIXTH.directory, Release::SEVENTH.directory].contains(&release.directory) {
            ask_for_earlier_defaults(session, line, &step, &mut command);
        }
        let run = if step["exit"].is_null() { differences_of_stream } else { differences };
        found.extend(run(&step, command).iter().map(|difference| format!("{line}: {difference}")));
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

fn replay(release: Release, session: &str, cluster: Option<&Cluster>) -> Scratch {
    let endpoint = cluster.map_or("", |cluster| cluster.member(0).client_url());
    let scratch = Scratch::new(release);
    replay_in(&scratch, release, session, &[("{endpoint}", endpoint)], |step| {
        if let Some(name) = step["delete"].as_str() {
            std::fs::remove_file(scratch.path(name)).unwrap();
        } else if step["file"].is_string() {
            assert_written_file(&scratch, step);
        } else {
            cluster.unwrap().etcdctl(step["etcdctl"].as_str().unwrap().split(' '));
        }
    });
    scratch
}

/// Compares the only file whose name starts with a step's `file` with the recording.
fn assert_written_file(scratch: &Scratch, step: &Value) {
    let start = format!("{}/{}", scratch.root(), step["file"].as_str().unwrap());
    let mut written = files(Path::new(scratch.root()));
    written.retain(|path| path.to_str().unwrap().starts_with(&start));
    let [path] = &written[..] else { panic!("{start}: {written:?}") };

    let text = std::fs::read_to_string(path).unwrap();
    assert_eq!(differences_of_text(step, &text), [""; 0], "{text}");
}

fn replay_on_a_cluster(release: Release, session: &str) {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    cluster.etcdctl(["put", "/app/0", "live"]);
    replay(release, session, Some(&cluster));
}

fn released_archives_verify_and_restore(release: Release) {
    let scratch = replay(release, "archives", None);
    let restored = std::fs::read_to_string(scratch.path("files/srv/etc/settings.conf"));
    assert_eq!(restored.unwrap(), "a file of the host\n");
}

fn commands_on_files_keep_their_output_and_exit_codes(release: Release) {
    replay(release, "offline", None);
}

fn commands_on_a_cluster_keep_their_output_and_exit_codes(release: Release) {
    replay_on_a_cluster(release, "online");
}

#[test]
fn released_names_select_and_keep_their_restore_points() {
    replay_on_a_cluster(Release::THIRD, "names");
    replay_on_a_cluster(Release::FOURTH, "names");
    replay_on_a_cluster(Release::FIFTH, "names");
    replay_on_a_cluster(Release::SIXTH, "names");
    replay_on_a_cluster(Release::SEVENTH, "names");
}

#[test]
fn released_kubernetes_objects_keep_their_history() {
    replay(Release::FIFTH, "objects", None);
    replay(Release::SIXTH, "objects", None);
}

#[test]
fn released_archives_get_a_new_key_and_give_up_a_loss() {
    replay(Release::SIXTH, "maintenance", None);
}

fn undo_and_put_back_keep_their_json(release: Release) {
    replay_on_a_cluster(release, "undo");
}

fn skipped_keys_and_ids_keep_their_fields(release: Release) {
    replay_on_a_cluster(release, "details");
}

fn put_back_through_an_api_server_keeps_its_json(release: Release) {
    let scratch = Scratch::new(release);
    api_server::serve(&scratch.path("kubeconfig"));
    replay_in(&scratch, release, "api-server", &[], |_| {});
}

fn failures_and_suggestions_keep_their_json(release: Release) {
    replay_on_a_cluster(release, "failures");
}

#[test]
fn released_history_records_decide_the_same_restore_points() {
    replay(Release::FOURTH, "histories", None);
    replay(Release::SIXTH, "histories", None);
}

/// The values of a field in the files with an archive's verification results.
fn stored_results(data: &Path, archive: &str, field: &str) -> Vec<Value> {
    let read = |file| serde_json::from_slice::<Value>(&std::fs::read(file).unwrap()).unwrap();
    let results = files(&data.join(archive).join("verified")).into_iter().map(read);
    results.filter_map(|results| results.get(field).cloned()).collect()
}

/// The only `loss` in the verification results of the archive `lost`.
fn stored_loss(data: &Path) -> Value {
    let [loss] = stored_results(data, "lost", "loss").try_into().unwrap();
    loss
}

/// Released agents read the results of a later verification too, so the loss keeps its fields.
#[test]
fn a_released_loss_is_reported_and_kept() {
    for release in [Release::FIFTH, Release::SIXTH, Release::SEVENTH] {
        let scratch = replay(release, "loss", None);
        let recorded = stored_loss(&Path::new(release.directory).join("data"));
        let current = stored_loss(Path::new(scratch.root()));
        for (name, value) in fields(&recorded) {
            assert_eq!(current.get(name), Some(value), "{name}");
        }
    }
}

#[test]
fn a_verification_keeps_the_released_times_of_a_drill_and_of_deleted_files() {
    let scratch = Scratch::new(Release::SIXTH);
    let stored = |field| stored_results(Path::new(scratch.root()), "healed", field);
    let times = || [stored("lastDrillMs"), stored("filesDeletedMs")];
    let (recorded, passed) = (times(), stored("passed"));
    scratch.expect(0, &["archive", "verify", "healed", "--identity=identity.txt"]);
    assert_ne!(stored("passed"), passed);
    for (recorded, current) in recorded.iter().zip(times()) {
        assert!(current.contains(&recorded[0]), "{recorded:?} became {current:?}");
    }
}

/// Released agents read the results of a later verification too, so the record keeps its fields.
#[test]
fn a_released_record_of_the_change_log_reveals_a_deletion_and_is_kept() {
    let release = Release::SEVENTH;
    let scratch = replay(release, "change-log", None);

    for archive in ["logged", "pruned"] {
        let recorded = stored_results(&Path::new(release.directory).join("data"), archive, "log");
        assert!(!recorded.is_empty(), "{archive}");
        assert_eq!(stored_results(Path::new(scratch.root()), archive, "log"), recorded);
    }
}

#[test]
fn undelete_keeps_its_output_and_a_released_pin_encrypts_a_snapshot() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    cluster.etcdctl(["put", "/app/0", "live"]);

    let server = S3Server::minio();
    let bucket = server.locked_bucket("locked");
    let variable = |name: &str| &*bucket.variables.iter().find(|pair| pair.0 == name).unwrap().1;
    let placeholders = [
        ("{endpoint}", cluster.member(0).client_url()),
        ("{archive}", "s3://locked/etcd"),
        ("{storage}", &*bucket.endpoint_url),
        ("{access-key}", variable("AWS_ACCESS_KEY_ID")),
        ("{secret-key}", variable("AWS_SECRET_ACCESS_KEY")),
    ];

    let release = Release::SEVENTH;
    replay_in(&Scratch::new(release), release, "bucket", &placeholders, |step| {
        let path = format!("/locked/etcd/{}", step["delete"].as_str().unwrap());
        server.signed_request("DELETE", &path, &[], "");
    });
}

/// Most of these need a cloud provider or a pod to show an effect, so this only checks that the binary still knows the names.
fn released_environment_variables_are_known(release: Release) {
    let names = release.text("variables.txt");
    let binary = std::fs::read(BINARY).unwrap();
    let binary = String::from_utf8_lossy(&binary);
    let lost: Vec<_> = names.lines().filter(|name| !binary.contains(name)).collect();
    assert!(lost.is_empty(), "{lost:?}");
}

for_each_release!(released_archives_verify_and_restore);
for_each_release!(
    [commit_05d75fd1: SEVENTH],
    commands_on_files_keep_their_output_and_exit_codes,
    commands_on_a_cluster_keep_their_output_and_exit_codes,
    undo_and_put_back_keep_their_json,
    skipped_keys_and_ids_keep_their_fields,
    put_back_through_an_api_server_keeps_its_json,
    failures_and_suggestions_keep_their_json,
    released_environment_variables_are_known
);
