//! `--base-port auto`: finds free ports, and keeps other local clusters away from them.
//!
//! A probe is not enough, because a port is unbound before its node starts and while the node is
//! killed. A cluster therefore reserves each TCP port by holding the UDP port of the same number.

use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::RangeInclusive;

use anyhow::{Context as _, Result};
use trefoil_platform::LISTENER_PORTS;

use super::layout::Layout;

/// The room that a base port leaves for the HTTP and peer ports.
const DERIVED_PORTS: u16 = 2_535;
const BASE_PORT_MAX: u16 = u16::MAX - DERIVED_PORTS;
const AUTO_BASE_PORTS: RangeInclusive<u16> =
    *LISTENER_PORTS.start()..=*LISTENER_PORTS.end() - DERIVED_PORTS;
const ATTEMPTS: usize = 1_000;

/// The value of `--base-port`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum BasePort {
    Auto,
    Fixed(u16),
}

impl BasePort {
    pub(super) fn parse(text: &str) -> Result<BasePort, String> {
        match text.parse() {
            Ok(port @ 1..=BASE_PORT_MAX) => Ok(BasePort::Fixed(port)),
            _ if text == "auto" => Ok(BasePort::Auto),
            _ => Err(format!("expected a port from 1 to {BASE_PORT_MAX}, or auto")),
        }
    }

    /// The fixed port, or a random candidate.
    pub(super) fn pick(self) -> u16 {
        match self {
            BasePort::Auto => rand::random_range(AUTO_BASE_PORTS),
            BasePort::Fixed(port) => port,
        }
    }
}

/// Moves the layout to free ports, which stay reserved until the result is dropped.
pub(super) fn reserve(layout: &mut Layout) -> Result<Vec<UdpSocket>> {
    // Asking for the limit raises it.
    let _ = trefoil_transport::descriptors::limit();
    for _ in 1..ATTEMPTS {
        match try_reserve(layout) {
            Ok(reserved) => return Ok(reserved),
            Err(_) => layout.base_port = BasePort::Auto.pick(),
        }
    }
    try_reserve(layout).context("found no free range of ports; pass a number to --base-port")
}

fn try_reserve(layout: &Layout) -> io::Result<Vec<UdpSocket>> {
    let reserve = |(_, port)| {
        // Reserve first, so that the probe cannot get in the way of another cluster's node.
        let reservation = UdpSocket::bind((Ipv4Addr::LOCALHOST, port))?;
        TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
        Ok(reservation)
    };
    layout.members().flat_map(|node| layout.derived_ports(node)).map(reserve).collect()
}
