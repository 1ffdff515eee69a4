//! Restores Services under two API servers, each of which deletes old IPAddress objects as leaked.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::{Scene, WITHIN};

const SERVICES: usize = 25;
/// An API server keeps a younger IPAddress, even if it does not know its Service.
const GRACE_PERIOD: Duration = Duration::from_secs(62);

fn addresses(number: usize) -> [String; 2] {
    [format!("10.96.7.{number}"), format!("fd00:96::7{number:02}")]
}

fn service(name: &str, addresses: &[String], node_port: Option<usize>) -> Value {
    let policy = if addresses.len() > 1 { "RequireDualStack" } else { "SingleStack" };
    let spec = json!({
        "type": if node_port.is_some() { "NodePort" } else { "ClusterIP" },
        "ipFamilyPolicy": policy,
        "clusterIP": addresses.first(),
        "clusterIPs": addresses,
        "ports": [{"port": 80, "nodePort": node_port}],
    });
    let metadata = json!({"name": name, "namespace": "services"});
    json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec})
}

fn node_port(number: usize) -> usize {
    30_000 + number
}

impl Scene<'_> {
    pub(super) fn undo_services(&mut self) -> Result<()> {
        self.kubectl("create namespace services")?;
        let old = |it: usize| service(&format!("s{it}"), &addresses(it), Some(node_port(it)));
        self.create((1..=SERVICES).map(old).collect())?;
        let created = Instant::now();
        self.server.start_second_api(self.interrupt)?;
        self.interrupt.until("the addresses are old", WITHIN, || {
            Ok((created.elapsed() > GRACE_PERIOD).then_some(()))
        })?;
        self.kubectl("-n services delete services --all")?;
        self.create(vec![service("new", &addresses(1)[1..], None)])?;
        let undo = "undo archive --identity key.txt -n services --yes";
        let printed = self.rekindle(1, undo)?;
        ensure!(printed.contains("not restored: services/s1 -n services\n"), "{printed}");
        self.ensure_reserved(2)?;

        self.kubectl("-n services delete service new")?;
        // The new Service was deleted later, so only a name selects the old one.
        self.rekindle(0, &format!("{undo} service/s1"))?;
        self.ensure_reserved(1)?;
        println!("  all {SERVICES} Services have both addresses and their node port");
        Ok(())
    }

    /// Checks that no new Service can get an address or a node port of the Services from `first` on.
    fn ensure_reserved(&self, first: usize) -> Result<()> {
        let probes = (first..=SERVICES).flat_map(|number| {
            let [four, six] = addresses(number);
            [
                service(&format!("four{number}"), &[four], None),
                service(&format!("six{number}"), &[six], None),
                service(&format!("port{number}"), &[], Some(node_port(number))),
            ]
        });
        let probes: Vec<_> = probes.collect();
        let count = probes.len();
        let refusals = self.create(probes).err().map(|it| format!("{it:#}")).unwrap_or_default();
        ensure!(refusals.matches("already allocated").count() == count, "{refusals}");
        ensure!(self.count("-n services services")? == SERVICES, "a Service is missing");
        Ok(())
    }
}
