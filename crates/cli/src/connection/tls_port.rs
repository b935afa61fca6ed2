//! Finds a node's TLS port from its plain port, until an upgrade to 0.5.0 is finished.
//!
//! Earlier releases name other nodes by their plain ports in most replies, also to a TLS client.
//! Asking that port would send the login without TLS, so this only tries likely TLS ports.

use trefoil_clock::FeatureLevel;
use trefoil_status::report::Report;
use trefoil_status::text::split_address;

use super::{AskError, Connection, Connector};

pub(super) const UNANNOUNCED: &str = "this is its plain port, because releases before 0.5.0 do \
    not pass on TLS ports; pass its own TLS port in --host and --port, or connect without TLS";

/// Connects to the node whose plain port this is. Returns `None` if the cluster would have named a
/// TLS port, or cannot be asked.
pub(super) fn find(
    connector: &Connector,
    host: &str,
    plain_port: u16,
) -> Option<Result<Connection, AskError>> {
    let (entry_host, entry_port) = connector.entry.as_ref()?;
    if (entry_host.as_str(), *entry_port) == (host, plain_port) {
        return None;
    }
    let entry = report(&mut connector.open_exactly(entry_host, *entry_port).ok()?)?;
    if entry.release.feature_level >= Some(FeatureLevel::V0_5.0.into()) {
        return None;
    }
    let has_plain_port = |it: &Report| it.process.tcp_port == Some(plain_port.into());
    // The view has the TLS ports of the entry node's region.
    let members = entry.view.iter().flat_map(|view| &view.members);
    let addresses = members.filter_map(|member| split_address(&member.address));
    let listed = addresses.filter(|(it, _)| *it == host).map(|(_, port)| port);
    // Hosts that have the same plain port usually have the same TLS port too.
    let shared = has_plain_port(&entry).then_some(*entry_port);
    let found = listed.chain(shared).find_map(|port| {
        let mut connection = connector.open_exactly(host, port).ok()?;
        has_plain_port(&report(&mut connection)?).then_some(connection)
    });
    Some(found.ok_or_else(|| AskError::Unreachable(UNANNOUNCED.into())))
}

fn report(connection: &mut Connection) -> Option<Report> {
    connection.ask(&["REPLICATION", "STATUS"]).ok().as_ref().map(Report::decode)
}
