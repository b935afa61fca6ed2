//! The thread that reloads certificates and secret files, and reports their problems.
//!
//! It starts before the node exists, so a process that waits for its cluster also gets new files.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use anyhow::Result;
use rustls::pki_types::UnixTime;
use trefoil_config::settings::Settings;
use trefoil_config::settings::secrets::SecretFiles;
use trefoil_node::auth::Trust;
use trefoil_node::certificates;
use trefoil_node::node::Node;
use trefoil_replica::health::{Cause, Problem};
use trefoil_replica::sync::lock;
use trefoil_transport::certificates::Side;
use trefoil_transport::pem::NamedFile;
use trefoil_transport::probe::Probe;
use trefoil_transport::{Connector, reload, status};

use crate::spawn::spawn;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

static NODE: OnceLock<Arc<Node>> = OnceLock::new();
/// The result of the last [`Probe`].
static REFUSAL: Mutex<Option<String>> = Mutex::new(None);

/// Starts watching the secret files, and the certificates that are loaded later.
pub(crate) fn watch(settings: &Settings) -> Result<()> {
    settings.network.load_tls_files.get_or_init(|| Mutex::new(reload::switch_files));
    let secrets = SecretFiles::of(settings);
    let has_tls = settings.tls_port.load(Relaxed) != 0 || settings.is_given("peer-tls-cert-file");
    if secrets.is_empty() && !has_tls && settings.peer_secrets().is_empty() {
        return Ok(());
    }
    secrets.into_iter().map(Arc::new).try_for_each(watch_secrets)?;
    spawn("credentials".into(), run).map(drop)
}

/// Makes the problems part of this node's health.
pub(crate) fn report_to(node: &Arc<Node>) {
    NODE.get_or_init(|| Arc::clone(node));
    node.replica.vitals.set_credential_problems(certificate_problems());
}

/// Tries each change of credentials on the other members. That has its own thread, because an
/// unreachable member must not delay a reload.
pub(crate) fn probe_members(node: &Arc<Node>, connector: &Connector) -> Result<()> {
    if connector.trust() != Trust::Member {
        return Ok(());
    }
    let (node, connector) = (Arc::clone(node), connector.clone());
    let mut probe = Probe::new(connector.clone());
    let run = move || {
        loop {
            std::thread::sleep(POLL_INTERVAL);
            let refusal = probe.run(|| match node.replica.replication.leader() {
                _ if node.topology().has_membership() => node.replica.member_peer_addresses(),
                Some(_) => Vec::from_iter(status::leader_address(&connector)),
                None => Vec::new(),
            });
            *lock(&REFUSAL) = refusal;
        }
    };
    spawn("credential-probe".into(), run).map(drop)
}

fn watch_secrets(group: Arc<SecretFiles>) -> Result<()> {
    let files = group.paths().map(|(name, path)| NamedFile::at(name, path)).collect();
    reload::watch(group.label, files, move |files| {
        let secrets = group.parse(files.iter().map(NamedFile::content))?;
        let group = Arc::clone(&group);
        Ok(Box::new(move || {
            group.store(secrets).iter().for_each(|warning| tracing::warn!("{warning}"));
            if group.paths().any(|(name, _)| name == "requirepass")
                && let Some(node) = NODE.get().filter(|node| !node.topology().is_proxy())
            {
                node.warn_if_requirepass_is_ignored();
            }
            match group.has_alternate() {
                Some(true) => ", with an alternate".into(),
                Some(false) => ", without an alternate".into(),
                None => String::new(),
            }
        }))
    })
}

fn run() {
    let mut logged = Vec::new();
    loop {
        std::thread::sleep(POLL_INTERVAL);
        let errors = reload::poll();
        let mut problems = certificate_problems();
        problems.extend(lock(&REFUSAL).clone().map(|it| Cause::CredentialsRefused.because(it)));
        for problem in problems.iter().filter(|it| !logged.contains(*it)) {
            tracing::warn!("{problem}: {}", problem.cause.advice());
        }
        logged.clone_from(&problems);
        problems.extend(errors.into_iter().map(|it| Cause::CredentialsNotReloaded.because(it)));
        if let Some(node) = NODE.get() {
            node.replica.vitals.set_credential_problems(problems);
        }
    }
}

/// Uses the system's clock and not the node's, as TLS does.
fn certificate_problems() -> Vec<Problem> {
    let is_tls_only = NODE.get().is_some_and(|node| node.replica.settings.port.load(Relaxed) == 0);
    let mut problems = certificates::problems(UnixTime::now().as_secs(), is_tls_only);
    let for_peers = NODE
        .get()
        .filter(|node| node.topology().has_membership())
        .and_then(|_| Side::Peers.defect());
    let defects = Side::Clients.defect().into_iter().chain(for_peers);
    problems.extend(defects.map(|it| Cause::CredentialsRefused.because(it)));
    problems
}
