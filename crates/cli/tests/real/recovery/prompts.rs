//! An ssh command that prompts on the administrator's terminal.

use crate::harness::BINARY;
use crate::recovery::harness::at_a_terminal;
use crate::recovery::scene::Scene;

#[test]
fn recover_ends_when_ssh_prompts() {
    let scene = Scene::new(1);
    let host_key = scene.script("host-key", "echo 'Continue?' >/dev/tty; read answer </dev/tty");
    let password = scene.script("password", "stty -echo </dev/tty; read answer </dev/tty");
    // `timeout` ignores the terminal's signals, and has its own process group.
    let wrapper = scene.script("wrapper", &format!("timeout 600 {password} \"$@\"; exit $?"));
    let config = scene.path(&format!("{}.yaml", scene.hosts.host(0).name));
    for ssh in [host_key, password, wrapper] {
        let recover = format!(
            "timeout --foreground -s KILL 120 {BINARY} recover --config {config} --dry-run --host h1 --ssh {ssh}"
        );
        let shown = at_a_terminal(&recover, "");
        assert!(shown.contains("h1: the ssh command asked for a password"), "{ssh}: {shown}");
    }
}
