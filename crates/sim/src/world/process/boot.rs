//! The part of a start before the node exists: opening the directory, and admission to a member
//! table.

use std::error::Error;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_clock::ClusterId;
use trefoil_cluster::state::Addresses;
use trefoil_config::Loader;
use trefoil_config::settings::Settings;
use trefoil_log::FaultDisk;
use trefoil_node::startup::{Environment, Opened, join_addresses};
use trefoil_replica::merging::membership::{
    Admission, AdmissionOptions, Admitted, MembershipInput, Need,
};

use crate::rng::Rng;
use crate::world::address::{CLIENT_PORT, ip_of, peer_address};
use crate::world::clock::{uptime_ms, wall_ms};
use crate::world::control_network::{Datagrams, Directory};
use crate::world::network::Plane;
use crate::world::{Config, Host, Machine, Network};

/// A process that has opened its data directory.
pub(in crate::world) struct Booting {
    pub(super) opened: Opened<FaultDisk>,
    /// `None` without live membership.
    admission: Option<Admission<FaultDisk>>,
    pub(super) admitted: Option<Admitted>,
    pub(super) datagrams: Datagrams,
    pub(in crate::world) input: MembershipInput,
}

impl Booting {
    /// Opens the directory of a machine whose clock has been entered.
    pub(in crate::world) fn open(
        host: Host,
        machine: &Machine,
        network: &Network,
        directory: &Directory,
        rng: &mut Rng,
    ) -> Result<Booting, Box<dyn Error>> {
        let mut random = Rng::new(rng.roll());
        let environment = Environment {
            uptime_ms,
            wall_ms,
            random: Box::new(move || std::array::from_fn(|_| random.roll() as u8)),
            workers: machine.config.workers,
            log: machine.config.log.clone(),
            boot: Some(machine.boot_name()),
            dir: format!("n{host}").into(),
        };
        trefoil_admin::install_commands();
        let opened = Opened::open(settings(&machine.config)?, machine.disk.clone(), environment)?;
        let Opened { settings, disk, identity, manifest, .. } = &opened;
        let options = AdmissionOptions {
            node: identity.node,
            addresses: addresses(host),
            has_peer_listener: true,
            seeds: join_addresses(settings)?,
            new_cluster: ClusterId::tagged(rng.roll().into()),
            wall_ms: wall_ms(),
        };
        let admit = || Admission::new(settings, disk.clone(), options, uptime_ms());
        let admission =
            (Need::of(settings, disk, manifest)? == Need::Yes).then(admit).transpose()?;
        directory.borrow_mut().insert(host, identity.node);
        let datagrams = Datagrams {
            network: network.clone(),
            directory: directory.clone(),
            plane: Plane::Membership,
            host,
            node: identity.node,
            generation: 0,
            members: Default::default(),
        };
        Ok(Booting { opened, admission, admitted: None, datagrams, input: Default::default() })
    }

    /// Advances the admission. Returns the time of the next step, or `None` once the node can be
    /// created.
    pub(in crate::world) fn step(&mut self) -> Result<Option<u64>, Box<dyn Error>> {
        let Some(admission) = &mut self.admission else { return Ok(None) };
        let (Opened { settings, manifest, .. }, input) =
            (&mut self.opened, std::mem::take(&mut self.input));
        self.admitted =
            admission.step(uptime_ms(), settings, manifest, &mut self.datagrams, input)?;
        Ok(self.admitted.is_none().then(|| admission.deadline()))
    }
}

pub(super) fn addresses(host: Host) -> Addresses {
    Addresses {
        peers: peer_address(host).into(),
        client_host: ip_of(host).to_string(),
        client_port: CLIENT_PORT,
        client_tls_port: 0,
    }
}

fn settings(config: &Config) -> Result<Settings, String> {
    let settings = parse_flags(&config.flags)?;
    settings.replication.max_retained_log.store(config.retained_bytes_max, Relaxed);
    Ok(settings)
}

/// Reads command-line flags of the form `name value`.
pub(in crate::world) fn parse_flags(flags: &[String]) -> Result<Settings, String> {
    let settings = Settings::default();
    let mut loader = Loader::new(&settings);
    for flag in flags {
        let words: Vec<&str> = flag.split(' ').collect();
        loader.flag(words[0], &words[1..]);
    }
    loader.finish().map_err(|errors| errors.join("; "))?;
    Ok(settings)
}
