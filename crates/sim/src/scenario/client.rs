//! A client: it sends small pipelines to a random node, reports the replies to the checker, and
//! reconnects elsewhere.

use std::collections::VecDeque;

use trefoil_wire::refusal::Code;
use trefoil_wire::resp::client::Value;

use super::Topology;
use super::entry_points::note_entry_point;
use super::plan::{Focus, Plan};
use super::workload::{Request, draw_count, draw_race, draw_request};
use crate::invariants::{Checker, Read, Session, WriteId, is_refusal, parse_element};
use crate::world::{Connection, Host, MS, Micros, SECOND, World, words};

/// A client's consistency level.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Level {
    Eventual,
    /// The session moves between connections by its name, or with a token.
    Session {
        has_token: bool,
    },
    Bounded(u64),
    Linearizable,
    Quorum,
    /// Sloppy quorums, under which a read may miss a write and a lock can have two owners.
    Sloppy,
}

/// One client with at most one connection.
pub(super) struct Client {
    number: usize,
    level: Level,
    /// It uses nothing but the lock, the queue and the counts.
    only_races: bool,
    orders_writes: bool,
    connection: Option<Connection>,
    /// The requests whose replies are outstanding, in order.
    pending: VecDeque<Request>,
    sent_at: Micros,
    /// When the last import that the node knew of at `sent_at` had begun.
    import_at: Option<Micros>,
    session: Session,
    /// The last token, and the session as it was then.
    token: Option<(String, Session)>,
    /// When to send the next request, or to give up on the outstanding ones.
    pub(super) due: Micros,
    /// The node that last acknowledged a write, and when the write was sent.
    pub(super) last_write: Option<(Host, Micros)>,
}

impl Client {
    pub(super) fn new(number: usize, world: &mut World, plan: &Plan) -> Client {
        let bounded = Level::Bounded(world.rng.one_of([20, 150, 600]));
        let [named, token] = [false, true].map(|has_token| Level::Session { has_token });
        Client {
            number,
            level: match plan.topology {
                Topology::Leaderless if plan.is_sloppy() => Level::Sloppy,
                Topology::Leaderless => Level::Quorum,
                Topology::Regions if plan.focus == Some(Focus::Races) => Level::Quorum,
                _ if number > 0 && plan.focus == Some(Focus::LaggingFollowers) => Level::Eventual,
                _ if plan.focus == Some(Focus::LostWrites) => token,
                Topology::Pair if number > 0 => Level::Linearizable,
                Topology::Regions => world.rng.one_of([Level::Eventual, named, token, token]),
                _ => world.rng.one_of([
                    Level::Eventual,
                    named,
                    token,
                    token,
                    bounded,
                    Level::Linearizable,
                ]),
            },
            only_races: plan.focus == Some(Focus::Races)
                && number > usize::from(plan.topology == Topology::Regions),
            orders_writes: plan.orders_writes,
            connection: None,
            pending: VecDeque::new(),
            sent_at: 0,
            import_at: None,
            session: Session::default(),
            token: None,
            due: world.now,
            last_write: None,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Sends the next requests, or drops a connection whose replies are overdue.
    pub(super) fn on_due(&mut self, world: &mut World, checker: &mut Checker) {
        if !self.is_idle() {
            world.coverage.note("client timeouts");
            if self.pending.iter().any(|request| matches!(request, Request::Append { .. })) {
                checker.on_write_failed(world.now, self.host());
            }
            return self.disconnect(world);
        }
        let mut commands = Vec::new();
        if self.connection.is_none() || world.rng.one_in(12) {
            self.connect(world, checker, &mut commands);
        }
        for _ in 0..world.rng.one_of([1, 1, 1, 2, 4]) {
            if self.only_races || (self.level == Level::Quorum && world.rng.one_in(3)) {
                let race = match world.rng.one_in(4) {
                    true => draw_count(world, &mut checker.races, self.orders_writes),
                    false => vec![draw_race(world, &mut checker.races, self.host())],
                };
                for (request, line) in race {
                    self.ask(request, &line, &mut commands);
                }
            } else {
                self.pending.extend(draw_request(world, &mut checker.history, &mut commands));
            }
        }
        if self.level == (Level::Session { has_token: true }) {
            self.ask(Request::Token, "SESSION TOKEN", &mut commands);
        }
        let connection = self.connection.as_ref().expect("it has just connected");
        connection.send(&commands);
        let (number, host) = (self.number, connection.host);
        world.trace(format_args!("c{number} asks n{host}: {:?}", self.pending));
        (self.sent_at, self.import_at) = (world.now, checker.last_import_at(world, host));
        let timeout = world.rng.one_of([SECOND / 2, 2 * SECOND, 7 * SECOND]);
        // While some racing clients wait for an isolated primary, the others must reach its
        // successor.
        let is_patient = self.only_races && self.number % 2 == 1;
        self.due = world.now + if is_patient { 7 * SECOND } else { timeout };
    }

    fn ask(&mut self, request: Request, line: &str, commands: &mut Vec<Vec<String>>) {
        self.pending.push_back(request);
        commands.push(words(line));
    }

    fn connect(&mut self, world: &mut World, checker: &Checker, commands: &mut Vec<Vec<String>>) {
        let mut running: Vec<Host> =
            world.endpoints().filter(|host| world.node_at(*host).is_some()).collect();
        // A proxy gets about a third of the connections, however many nodes there are.
        if let Some(&proxy) = running.last().filter(|host| world.proxy_at(**host).is_some()) {
            running.extend(vec![proxy; running.len() / 3]);
        }
        let host = world.rng.pick(&running).copied().unwrap_or_default();
        self.connection = Some(Connection::open(&world.network, host, self.number));
        self.ask(Request::Other, &format!("CLIENT SETNAME c{}", self.number), commands);
        let level = match self.level {
            Level::Eventual => "EVENTUAL".to_owned(),
            Level::Session { .. } => "SESSION".to_owned(),
            Level::Bounded(ms) => format!("BOUNDED {ms}"),
            Level::Linearizable => "LINEARIZABLE".to_owned(),
            Level::Quorum | Level::Sloppy => "QUORUM".to_owned(),
        };
        // It is the default, except where a client asks for a copy.
        let is_default = self.level == Level::Linearizable
            && world.node_at(host).is_some_and(|node| {
                node.topology().is_managed() && !node.topology().is_read_replica()
            })
            && world.proxy_at(host).is_none()
            && !self.number.is_multiple_of(4);
        if is_default {
            world.coverage.note("default connections");
        } else {
            self.ask(Request::Other, &format!("CONSISTENCY {level}"), commands);
        }
        // Without a token, a new connection covers what the leader has acknowledged and not lost.
        let promises = &checker.promises;
        if !(promises.is_managed && promises.is_always_strict && promises.keeps_commits) {
            self.session = Session::default();
        }
        if let Some((token, _)) = &self.token {
            let line = format!("SESSION RESUME {token}");
            self.ask(Request::Resume, &line, commands);
        }
    }

    fn disconnect(&mut self, world: &mut World) {
        self.connection = None;
        self.pending.clear();
        self.due = world.now + world.rng.within(MS..100 * MS);
    }

    /// Takes the replies that have arrived.
    pub(super) fn on_readable(&mut self, world: &mut World, checker: &mut Checker, plan: &Plan) {
        while let Some(connection) = &mut self.connection {
            let host = connection.host;
            let reply = match connection.receive() {
                Ok(Some(reply)) => reply,
                Ok(None) => return,
                Err(_) => return self.disconnect(world),
            };
            let Some(request) = self.pending.pop_front() else {
                return checker.fail(
                    "protocol",
                    format!("n{host} sends a reply that answers nothing: {reply:?}"),
                );
            };
            if self.is_idle() {
                let gap = plan.request_gap / if self.only_races { 4 } else { 1 };
                self.due = world.now + world.rng.below(2 * gap);
            }
            match reply {
                Value::Error(text) => {
                    self.on_error(world, checker, &request, &String::from_utf8_lossy(&text));
                }
                reply => {
                    note_entry_point(world, plan, host, &request, self.level == Level::Quorum);
                    if self.on_reply(world, checker, plan, &request, &reply).is_none() {
                        checker.fail(
                            "protocol",
                            format!("n{host} answers {request:?} with {reply:?}"),
                        );
                    }
                }
            }
        }
    }

    fn on_error(
        &mut self,
        world: &mut World,
        checker: &mut Checker,
        request: &Request,
        error: &str,
    ) {
        let host = self.host();
        world.trace(format_args!("c{} gets for {request:?}: {error}", self.number));
        let code = Code::of(error).filter(|code| {
            matches!(code, Code::Unknown | Code::LostBranch | Code::NoReplicas | Code::Misconf)
        });
        code.into_iter().for_each(|code| world.coverage.note(code.word()));
        checker.check_proxy_error(world, host, error);
        match request {
            Request::Append { id, .. } if is_refusal(error) => {
                checker.history.on_refused(*id, error);
            }
            Request::Lock(index) if is_refusal(error) => checker.races.on_refused(*index),
            Request::Append { .. }
            | Request::Read(_)
            | Request::Lock(_)
            | Request::Pop
            | Request::Count(_)
                if !is_refusal(error) && code.is_none() =>
            {
                checker.fail(
                    "honest errors",
                    format!("n{host} answers with an undocumented error: {error}"),
                );
            }
            // With quorums, a script runs on its primary, which may have another log.
            Request::Append { is_script: true, .. }
                if code == Some(Code::Unknown) && self.level == Level::Quorum =>
            {
                world.coverage.note("forwarded UNKNOWN: excused, a script with quorums");
            }
            Request::Append { .. } if code == Some(Code::Unknown) => {
                checker.check_unknown(world, host, self.sent_at, error);
            }
            Request::Resume => self.session = Session::default(),
            _ => {}
        }
        if matches!(request, Request::Append { .. }) && !Code::LostBranch.is_cause_of(error) {
            checker.on_write_failed(world.now, host);
        }
        if Code::LostBranch.is_cause_of(error) {
            checker.history.reported_loss.get_or_insert(host);
            (self.token, self.session) = (None, Session::default());
        }
        if self.is_idle() && world.rng.one_in(2) {
            self.connection = None;
        }
    }

    fn host(&self) -> Host {
        self.connection.as_ref().expect("a reply came from it").host
    }

    /// Returns `None` if the reply has the wrong form.
    fn on_reply(
        &mut self,
        world: &mut World,
        checker: &mut Checker,
        plan: &Plan,
        request: &Request,
        reply: &Value,
    ) -> Option<()> {
        match request {
            Request::Other => {}
            Request::Lock(index) => {
                let has_changed = !matches!(reply, Value::Null | Value::Integer(0));
                world.trace(format_args!("c{} gets for {request:?}: {has_changed}", self.number));
                self.last_write = Some((self.host(), self.sent_at));
                checker.races.on_answered(world.now, *index, has_changed);
                world.coverage.note(if has_changed { "lock changes" } else { "lock races lost" });
            }
            Request::Pop if *reply == Value::Null => {}
            Request::Pop => {
                checker.on_popped(self.host(), reply.as_bytes()?);
                world.coverage.note("jobs popped");
            }
            Request::Count(key) => {
                let count = reply.as_elements().map_or(Some(reply), <[Value]>::last)?;
                checker.on_counted(self.host(), key, count.as_integer()?);
                world.coverage.note(if count == reply { "ordered INCRs" } else { "tallies" });
            }
            Request::Resume => {
                self.session = self.token.as_ref().map(|(_, session)| *session).unwrap_or_default();
            }
            Request::Token => {
                checker.on_session_served(&mut self.session, self.connection.as_ref()?.host);
                self.token =
                    Some((String::from_utf8(reply.as_bytes()?.to_vec()).ok()?, self.session));
            }
            Request::Append { id, keys, .. } => {
                let lengths = reply.as_elements().unwrap_or(std::slice::from_ref(reply));
                let indexes =
                    lengths.iter().map(|length| usize::try_from(length.as_integer()? - 1).ok());
                let indexes: Vec<usize> = indexes.collect::<Option<_>>()?;
                world.trace(format_args!("c{} has appended {id} at {indexes:?}", self.number));
                for (key, index) in keys
                    .iter()
                    .zip(&indexes)
                    .filter(|_| matches!(self.level, Level::Session { .. }))
                {
                    let host = self.connection.as_ref()?.host;
                    checker.on_session_write(&mut self.session, host, *key, *index, *id);
                }
                self.last_write = Some((self.host(), self.sent_at));
                checker.check_leased(self.host(), self.sent_at);
                checker.on_acknowledged(world.now, self.host(), *id, indexes);
                world.coverage.note("acknowledged writes");
                if world.proxy_at(self.host()).is_some() {
                    world.coverage.note("acknowledged writes through a proxy");
                }
            }
            Request::Read(key) => {
                let elements = reply.as_elements()?.iter().map(|it| parse_element(it.as_bytes()?));
                self.on_list(world, checker, plan, *key, elements.collect::<Option<_>>()?);
            }
        }
        Some(())
    }

    fn on_list(
        &mut self,
        world: &mut World,
        checker: &mut Checker,
        plan: &Plan,
        key: usize,
        elements: Vec<WriteId>,
    ) {
        let host = self.host();
        world.trace(format_args!(
            "c{} has read {} up to {:?} in list {key}",
            self.number,
            elements.len(),
            elements.last()
        ));
        world.coverage.note("reads");
        let fresh_as_of = match self.level {
            Level::Eventual => self.import_at,
            Level::Sloppy => None,
            Level::Session { .. } => {
                checker.on_session_read(&mut self.session, host, key, &elements);
                None
            }
            Level::Bounded(ms) => self.sent_at.checked_sub(ms * MS + plan.drift_over(ms * MS)),
            Level::Linearizable | Level::Quorum => Some(self.sent_at),
        };
        let is_bounded = matches!(self.level, Level::Bounded(_));
        let guarantee = match self.level {
            Level::Eventual => "holdings",
            Level::Session { .. } => "P7",
            Level::Bounded(_) => "P8",
            Level::Linearizable => "P6",
            Level::Quorum | Level::Sloppy => "P14",
        };
        let ended_at = world.now;
        checker.on_read(Read { host, key, fresh_as_of, ended_at, is_bounded, guarantee, elements });
    }
}

#[cfg(test)]
mod tests {
    use trefoil_wire::refusal::Refusal;

    use super::*;
    use crate::rng::Rng;
    use crate::scenario::cluster::Cluster;
    use crate::world::Keep;

    #[test]
    fn an_unknown_outcome_is_excused_only_for_a_script_with_quorums() {
        for (level, is_script, is_excused) in [
            (Level::Quorum, true, true),
            (Level::Quorum, false, false),
            (Level::Eventual, true, false),
        ] {
            let mut rng = Rng::new(1);
            let plan = Plan::draw(Topology::Regions, &mut rng);
            let Cluster { plan, mut world, mut checker, .. } =
                Cluster::new(plan, World::new(rng, Keep::Hash));
            let connection = Some(Connection::open(&world.network, 1, 0));
            let sent_at = 60 * SECOND;
            let mut client =
                Client { level, connection, sent_at, ..Client::new(0, &mut world, &plan) };
            let id = checker.history.begin_write(vec![0]);
            let request = Request::Append { id, keys: vec![0], is_script };
            client.on_error(
                &mut world,
                &mut checker,
                &request,
                Refusal::WriteReplyLost.with(&[&"it was cut off"]).text(),
            );
            assert_eq!(checker.violation().map(|it| &it[..3]), (!is_excused).then_some("P19"));
        }
    }
}
