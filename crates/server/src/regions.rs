//! Threads that hear what other regions write, one for each: it dials their nodes until one answers that leads, and brings
//! what he tells to [`trefoil_replica::regions`]. It only reads, so it simply waits for its socket.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::Result;
use trefoil_clock::{Epoch, Identity, RegionId};
use trefoil_config::region_map::Address;
use trefoil_node::node::Node;
use trefoil_replica::data_dir::SHARD;
use trefoil_replica::regions::{Heard, Hearing, Home, Regions, Wanted, unpack};
use trefoil_store::crdt::clock_to_bytes;
use trefoil_wire::peer::{
    ClusterSecret, Fence, FrameReader, Greeting, Hello, Listen, Message, PEER_VERSIONS, Peer,
    SecretState, Tell, encode,
};

use crate::allocator::MetadataWatch;
use crate::baton::Baton;
use crate::clock::wall_ms;
use crate::node_link;
use crate::peers::{PeerTls, connect, is_late, start};
use crate::threads::spawn;

/// How long a read may wait: as often it is looked at everything else.
const PATIENCE: Duration = Duration::from_millis(50);
const REDIAL_AFTER: Duration = Duration::from_millis(250);
const GREET_WITHIN: Duration = Duration::from_secs(5);
/// What waits for another region's records for so long asks for them here.
const STUCK_AFTER: Duration = Duration::from_secs(2);
/// Why he is asked for them.
const NOT_COME: &str = "its records depend on records from other peers that have not arrived";
/// So long he tells all that he has, then only his own region's records again.
const ASK_ALL_FOR: Duration = Duration::from_secs(30);
/// So often it is said why a region is not heard.
const SAY_AGAIN_AFTER: Duration = Duration::from_secs(60);
const LOOK_AGAIN: Duration = Duration::from_millis(1);
/// How often it is looked at everything else while messages come.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// More of what was merged does not wait for the end of its message to be written, bytes.
const CARRIED_BYTES_MAX: usize = 512 << 10;

/// All of them.
pub(crate) struct Ears {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Ears {
    /// Begins to hear all other regions, if there are any.
    pub(crate) fn start(
        node: &Arc<Node>,
        baton: &Baton,
        tls: Option<PeerTls>,
        client_port: u16,
    ) -> Result<Ears> {
        let stop = Arc::new(AtomicBool::new(false));
        let mut threads = Vec::new();
        let map = node.regions.as_ref().map(Regions::map);
        for (map, region) in map.iter().flat_map(|map| map.others().map(move |it| (map, it))) {
            let ear = Ear {
                node: Arc::clone(node),
                baton: baton.clone(),
                region,
                tls: tls.clone(),
                secret: start::secret(&node.settings),
                client_port,
                stop: Arc::clone(&stop),
                stuck: 0,
                metadata: MetadataWatch::default(),
                told: Vec::new(),
                logged_up: false,
            };
            threads.push(spawn(format!("from-{}", map.name(region)), move || ear.run())?);
        }
        Ok(Ears { stop, threads })
    }

    /// Hears nothing more.
    pub(crate) fn stop(self) -> Result<()> {
        self.stop.store(true, Relaxed);
        self.threads.into_iter().try_for_each(crate::threads::join)
    }
}

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

struct Ear {
    node: Arc<Node>,
    baton: Baton,
    region: RegionId,
    tls: Option<PeerTls>,
    secret: Option<ClusterSecret>,
    client_port: u16,
    stop: Arc<AtomicBool>,
    /// So many links in a row waited for records that did not come from their own region.
    stuck: u32,
    metadata: MetadataWatch,
    /// What was said lately of why nothing is heard, and when.
    told: Vec<(String, Instant)>,
    /// Whether the latest log line about this link said that it is up.
    logged_up: bool,
}

impl Ear {
    fn regions(&self) -> &Regions {
        self.node.regions.as_ref().expect("a node of several regions")
    }

    fn run(mut self) {
        let addresses = self.regions().map().nodes(self.region).to_vec();
        for address in addresses.iter().cycle() {
            if self.stop.load(Relaxed) {
                return;
            }
            if self.node.replication.is_leading() {
                let heard = self.listen(address);
                self.regions().leave(&self.node, self.region);
                self.regions().tick(&self.node, wall_ms());
                match heard {
                    // It is to be asked for something else.
                    Ok(()) => continue,
                    Err(trouble) => self.on_link_down(address, trouble),
                }
            } else {
                self.regions().set_link(
                    self.region,
                    Some("this node is not the leader".to_owned()),
                    wall_ms(),
                );
            }
            // Two whose links both end at once would call each other without a pause.
            thread::sleep(LOOK_EVERY);
            self.regions().wait_for_call(self.region, REDIAL_AFTER);
        }
    }

    /// Records why the link is down. Repeats of the same reason are logged only occasionally.
    fn on_link_down(&mut self, (host, port): &Address, trouble: String) {
        self.told.retain(|(_, at)| at.elapsed() < SAY_AGAIN_AFTER);
        if !self.told.iter().any(|(text, _)| *text == trouble) {
            let name = self.regions().map().name(self.region);
            tracing::warn!("replication link to \"{name}\" ({host}:{port}) is down: {trouble}");
            self.logged_up = false;
            self.told.push((trouble.clone(), Instant::now()));
        }
        self.regions().set_link(self.region, Some(trouble), wall_ms());
    }

    /// Hears a node until it or this one ends that.
    fn listen(&mut self, (host, port): &Address) -> Result<(), String> {
        let stream = connect(host, *port)?;
        node_link::tune(&stream);
        // TLS is agreed in one go.
        let timeout = |patience| stream.set_read_timeout(Some(patience));
        timeout(GREET_WITHIN).map_err(|error| error.to_string())?;
        let link = stream.try_clone().map_err(|error| error.to_string())?;
        let mut link: Box<dyn Stream> = match &self.tls {
            None => Box::new(link),
            Some(tls) => tls.connect(link, host)?,
        };
        timeout(PATIENCE).map_err(|error| error.to_string())?;
        let mut reader = FrameReader::new();
        let peer = self.greet(&mut *link, &mut reader)?;
        let home = Home { node: peer.node, host: host.clone(), port: peer.client_port };
        self.regions().set_home(self.region, home);
        let mut asked = self.ask(&mut *link)?;
        let mut hearing = Hearing::new(self.region, asked);
        let silent = self.node.settings.replication.repl_timeout_seconds.load(Relaxed).max(1);
        let (begun, mut heard, mut looked) = (Instant::now(), Instant::now(), Instant::now());
        while !self.stop.load(Relaxed) {
            while let Some((fence, message)) =
                reader.next_message().map_err(|error| error.to_string())?
            {
                match message {
                    Message::Tell(tell) => {
                        if !self.on_tell(&mut hearing, (fence.epoch, &tell), asked)? {
                            return Ok(());
                        }
                    }
                    Message::Refuse(refuse) => return Err(refuse.text.to_owned()),
                    _ => {
                        return Err(
                            "it sent a message that is only valid in single-leader mode".to_owned()
                        );
                    }
                }
            }
            if looked.elapsed() < LOOK_EVERY {
                if receive(&mut *link, &mut reader)? {
                    heard = Instant::now();
                }
                continue;
            }
            looked = Instant::now();
            self.tick();
            self.compare(&mut *link)?;
            if self.stuck > 0 && begun.elapsed() > ASK_ALL_FOR && !self.hears_state() {
                self.stuck = 0;
                return Ok(());
            }
            if self.regions().is_stuck(&self.node, &mut hearing, wall_ms()) {
                self.stuck += 1;
                return Err(NOT_COME.to_owned());
            }
            let Some(wanted) = self.wanted_of(asked) else {
                // Another region can't be heard by itself any more; or another reign has begun.
                return Ok(());
            };
            // Once a region can be heard by itself again nobody else has to tell its records; but who was stuck has asked for all.
            if wanted != asked && self.stuck == 0 {
                self.send(&mut *link, &Message::Relay { regions: wanted.relays })?;
                asked = wanted;
            }
            if heard.elapsed() > Duration::from_secs(silent) {
                return Err("it timed out".to_owned());
            }
        }
        Ok(())
    }

    /// Periodic work while the link is up.
    fn tick(&mut self) {
        // Before the tick drops metadata, so that the watch sees its peak.
        self.metadata.poll(&self.node.keyspace);
        self.regions().tick(&self.node, wall_ms());
    }

    /// Takes in a message that was sent in some epoch, and acknowledges it. False: see [`Ear::take`].
    fn on_tell(
        &mut self,
        hearing: &mut Hearing,
        (epoch, tell): (Epoch, &Tell<'_>),
        asked: Wanted,
    ) -> Result<bool, String> {
        self.regions().on_message(&self.node, self.region, tell, wall_ms());
        let effects = unpack(tell).ok_or("it sent corrupt data")?;
        let is_taken = self.take(hearing, &effects, asked)?;
        if is_taken {
            if !std::mem::replace(&mut self.logged_up, true) {
                let name = self.regions().map().name(self.region);
                tracing::info!("replication link to \"{name}\" is up");
            }
            self.baton.carry(|| self.regions().on_told(&self.node, hearing, epoch, tell));
        }
        Ok(is_taken)
    }

    fn greet(&self, stream: &mut dyn Stream, reader: &mut FrameReader) -> Result<Peer, String> {
        let Identity { node, cluster } = self.node.replication.identity();
        let own = Hello {
            versions: PEER_VERSIONS,
            node,
            cluster,
            nonce: rand::random(),
            client_port: self.client_port,
            secret: SecretState::Unset,
        };
        let (mut out, begun) = (Vec::new(), Instant::now());
        let mut greeting = Greeting::dial(own, self.secret.clone(), &mut out);
        while begun.elapsed() < GREET_WITHIN {
            stream.write_all(&out).map_err(|error| error.to_string())?;
            out.clear();
            let greeted = greeting.read(reader.unread(), &mut out).map_err(|e| e.to_string())?;
            reader.consume(greeted.used);
            if let Some(peer) = greeted.peer {
                return stream.write_all(&out).map(|()| peer).map_err(|error| error.to_string());
            }
            if out.is_empty() {
                receive(stream, reader)?;
            }
        }
        Err("it did not respond in time".to_owned())
    }

    /// Who asks, and whose records are to be told. None: this node does not lead.
    fn wanted(&self) -> Option<Wanted> {
        let wanted = self.regions().wanted(&self.node, self.region, wall_ms())?;
        self.node.replication.is_leading().then_some(wanted)
    }

    /// Whether all that there is is being told: it would have to begin anew.
    fn hears_state(&self) -> bool {
        self.regions().hears_state(self.region)
    }

    /// What is wanted by now of what was asked for. None: something else is to be asked for.
    fn wanted_of(&self, asked: Wanted) -> Option<Wanted> {
        self.wanted().filter(|wanted| asked.includes(*wanted))
    }

    /// Asks for all that is not here. Returns what [`Ear::wanted`] says.
    fn ask(&mut self, stream: &mut dyn Stream) -> Result<Wanted, String> {
        let asked = self.wanted().ok_or("this node is not the leader")?;
        // If nobody has the records any more, somebody has what came of them.
        let regions = self.regions();
        let wants_state = self.stuck > 1 || regions.is_joining(&self.node);
        let relays = if self.stuck > 0 { u64::MAX } else { asked.relays };
        let names = regions.map().names();
        let listen = Listen {
            region: regions.map().own(),
            origin: asked.origin,
            relays,
            shards: asked.shards.bits(),
            serves: asked.serves.bits(),
            takes: asked.takes.bits(),
            copies: regions.map().copies().unwrap_or(0) as u8,
            wants_state,
            names: names.as_bytes(),
            clock: &clock_to_bytes(&self.node.keyspace.clock()),
        };
        self.send(stream, &Message::Listen(listen))?;
        if wants_state {
            self.stuck = 0;
        }
        Ok(asked)
    }

    /// Goes on with a comparison of what both regions hold.
    fn compare(&self, stream: &mut dyn Stream) -> Result<(), String> {
        let question = self.regions().compare(&self.node, self.region, wall_ms());
        let Some(stripes) = question.map_err(|error| error.to_string())? else { return Ok(()) };
        self.send(stream, &Message::Compare { stripes: &stripes })
    }

    fn send(&self, stream: &mut dyn Stream, message: &Message<'_>) -> Result<(), String> {
        let mut out = Vec::new();
        encode(&self.fence(), message, &mut out);
        stream.write_all(&out).map_err(|error| error.to_string())
    }

    fn fence(&self) -> Fence {
        let Identity { node, cluster } = self.node.replication.identity();
        let epoch = self.node.replication.epoch();
        Fence { cluster, shard: SHARD, epoch, sender: node }
    }

    /// Merges what came, or waits until it can be merged. False: this is to stop before all of it was, or something else than was `asked`
    /// is to be asked for.
    fn take(
        &mut self,
        hearing: &mut Hearing,
        mut effects: &[u8],
        asked: Wanted,
    ) -> Result<bool, String> {
        let regions = self.regions();
        if !regions.link(self.region).is_up {
            regions.set_link(self.region, None, wall_ms());
        }
        let mut since = Instant::now();
        loop {
            let before = effects.len();
            let heard = self.regions().hear(&self.node, hearing, &mut effects, wall_ms());
            let goes_on = matches!(heard, Ok(Heard::All | Heard::More));
            if !goes_on || self.node.log.bytes() > CARRIED_BYTES_MAX {
                self.node.log.pass_on();
            }
            if effects.len() < before {
                since = Instant::now();
            }
            match heard.map_err(|error| error.to_string())? {
                Heard::All => return Ok(true),
                Heard::More => {}
                Heard::Lost => {
                    return Err(
                        "it has lost data that it had acknowledged; if the data cannot be \
                         restored, it must be added again (see docs/regions.md)"
                            .to_owned(),
                    );
                }
                Heard::NotLeading => return Err("this node is no longer the leader".to_owned()),
                Heard::NotYet | Heard::Paused if self.stop.load(Relaxed) => return Ok(false),
                Heard::Paused => {
                    since = Instant::now();
                    self.regions().tick(&self.node, wall_ms());
                    thread::sleep(LOOK_AGAIN);
                }
                Heard::NotYet if since.elapsed() > STUCK_AFTER => {
                    self.stuck += 1;
                    return Err(NOT_COME.to_owned());
                }
                Heard::NotYet => {
                    self.regions().tick(&self.node, wall_ms());
                    if self.wanted_of(asked).is_none() {
                        // What this waits for is to come this way now, or does not lie here any more.
                        return Ok(false);
                    }
                    thread::sleep(LOOK_AGAIN);
                }
            }
        }
    }
}

/// Waits for a moment for more bytes. Whether some came.
fn receive(stream: &mut dyn Stream, reader: &mut FrameReader) -> Result<bool, String> {
    match stream.read(reader.space()) {
        Ok(0) => Err("it closed the connection".to_owned()),
        Ok(count) => {
            reader.filled(count);
            Ok(true)
        }
        Err(error) if is_late(&error) || error.kind() == ErrorKind::Interrupted => Ok(false),
        Err(error) => Err(error.to_string()),
    }
}

/// A link of TLS that is read from as a plain one.
pub(crate) type TlsStream = rustls::StreamOwned<rustls::ClientConnection, TcpStream>;
