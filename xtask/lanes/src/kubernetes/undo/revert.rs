//! Reverts a script's change to many objects, and keeps what others have changed.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::{Scene, now};

/// The number of ConfigMaps, and that of Deployments.
const EACH: usize = 100;

impl Scene<'_> {
    pub(super) fn revert_a_change(&self) -> Result<()> {
        let manifests = |number: usize| {
            let metadata = json!({"name": format!("n{number}"), "namespace": "fleet"});
            let (labels, container) =
                (json!({"app": format!("n{number}")}), json!({"name": "app", "image": "good"}));
            let template =
                json!({"metadata": {"labels": labels}, "spec": {"containers": [container]}});
            let spec =
                json!({"replicas": 0, "selector": {"matchLabels": labels}, "template": template});
            [
                json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"mode": "good", "gone": "good"}}),
                json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": spec}),
            ]
        };
        let list = json!({"apiVersion": "v1", "kind": "List", "items": Vec::from_iter((0..EACH).flat_map(manifests))});
        let path = self.server.path("fleet.json");
        std::fs::write(&path, list.to_string())?;
        self.kubectl("create namespace fleet")?;
        self.kubectl(&format!("apply --server-side --field-manager=gitops -f {}", path.display()))?;
        let before = self.wait_for_archive()?;

        let maps = (0..EACH).map(|number| format!("cm/n{number}")).collect::<Vec<_>>().join(" ");
        let patch = json!({"data": {"mode": "bad", "gone": null, "added": "bad"}});
        self.kubectl(&format!("-n fleet patch {maps} --field-manager=script -p {patch}"))?;
        self.kubectl("-n fleet set image deployments --all app=bad --field-manager=script")?;
        self.kubectl("-n fleet label deployment n1 during=kept")?;
        self.wait_for_archive()?;
        let until = now()?;
        self.kubectl("-n fleet set env deployment/n0 LATER=kept")?;
        self.kubectl(r#"-n fleet patch cm/n0 -p {"data":{"mode":"kept"}}"#)?;

        let put_back =
            format!("put-back archive@{before} --identity key.txt --until {until} -n fleet --yes");
        // The later edit of cm/n0 is a conflict.
        let printed = self.rekindle(1, &format!("{put_back} --manager script"))?;
        ensure!(
            printed.contains("restored 200 of 200") && printed.contains("n0 -n fleet: data.mode"),
            "{printed}"
        );
        let objects: Value =
            serde_json::from_str(&self.kubectl("-n fleet get cm,deployments -o json")?)?;
        let text = objects["items"].to_string();
        let count = |word: &str| text.matches(&format!(":\"{word}\"")).count();
        let counts = [count("good"), count("bad"), count("kept")];
        ensure!(counts == [3 * EACH - 1, 0, 3], "good, bad and kept values: {counts:?}");
        // The reverted fields belong to their earlier manager, which can change them without a conflict.
        std::fs::write(&path, json!(manifests(2)[1]).to_string().replace("good", "next"))?;
        self.kubectl(&format!("apply --server-side --field-manager=gitops -f {}", path.display()))?;
        println!("  one command has reverted {} objects, and kept three other edits", 2 * EACH);

        let printed = self.rekindle(1, &put_back)?;
        ensure!(printed.contains("restored 1 of 1") && printed.lines().count() < 25, "{printed}");
        ensure!(self.count("-n fleet deployments -l during")? == 0, "the label was not reverted");
        println!(
            "  without --manager, it reverts the other edit of that period, and none by a controller"
        );
        Ok(())
    }
}
