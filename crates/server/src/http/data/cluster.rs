//! Sends commands to any nodes of the cluster, as the user of one request.

use std::io::{self, ErrorKind};
use std::thread;
use std::time::Duration;

use trefoil_node::node::Node;
use trefoil_node::session::Login;
use trefoil_status::cluster::{Node as Member, Status};
use trefoil_status::top::Request;
use trefoil_wire::resp::client::Value;

use crate::node_client::NodeClient;

/// The longest wait for one reply.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The most nodes that one request asks at once. The others are reported as not asked.
const NODES_MAX: usize = 64;

pub(in crate::http) struct Cluster<'a> {
    pub(super) own: &'a Node,
    pub(super) status: &'a Status,
    /// The ids and peer addresses of the other nodes that have sent their status.
    pub(super) peers: &'a [(String, String)],
    pub(super) login: Login,
}

/// A session on one node.
pub(super) struct Session {
    client: NodeClient,
    /// Why a reply is missing. It may still arrive, and would be taken for that of a later command.
    broken: Option<String>,
}

impl Session {
    /// An error reply keeps its code.
    pub(super) fn call(&mut self, words: &[&[u8]]) -> Result<Value, String> {
        if let Some(why) = &self.broken {
            return Err(why.clone());
        }
        self.client.call(words).map_err(|error| {
            let is_late = error.kind() == ErrorKind::TimedOut;
            let why = describe(&error);
            self.broken = is_late.then(|| why.clone());
            why
        })
    }
}

impl Cluster<'_> {
    pub(super) fn is_own(&self, member: &Member) -> bool {
        member.node == self.own.replica.replication.identity().node.to_string()
    }

    pub(super) fn data_nodes(&self) -> Vec<&Member> {
        self.status.nodes.iter().filter(|it| it.has_data()).collect()
    }

    /// The peer address of another node, or the reason why it cannot be asked.
    pub(super) fn address(&self, member: &Member) -> Result<&str, String> {
        let Some((_, address)) = self.peers.iter().find(|(id, _)| *id == member.node) else {
            let why = member.error.as_deref().unwrap_or("its peer address is not known");
            return Err(format!("this node cannot reach it: {why}"));
        };
        Ok(address)
    }

    pub(super) fn open(&self, member: &Member) -> Result<Session, String> {
        let (own, login) = (self.own, &self.login);
        let client = match self.is_own(member) {
            true => NodeClient::inspect_own(own, login, TIMEOUT),
            false => {
                NodeClient::inspect(own, login, (&member.node, self.address(member)?), TIMEOUT)
            }
        };
        client.map(|client| Session { client, broken: None }).map_err(|error| describe(&error))
    }

    /// Sends one command to all of these nodes at once.
    pub(super) fn ask(&self, members: &[&Member], words: &[&[u8]]) -> Vec<Result<Value, String>> {
        let words = Vec::from_iter(words.iter().map(|word| word.to_vec()));
        self.ask_each(&Vec::from_iter(members.iter().map(|member| (*member, words.clone()))))
    }

    /// Sends each node its own command, all at once.
    pub(super) fn ask_each(&self, requests: &[Request<'_>]) -> Vec<Result<Value, String>> {
        let mut replies = thread::scope(|scope| {
            let threads = requests.iter().take(NODES_MAX).map(|(member, words)| {
                let words = Vec::from_iter(words.iter().map(Vec::as_slice));
                let thread = thread::Builder::new().name("http-data".into());
                thread.spawn_scoped(scope, move || self.open(member)?.call(&words))
            });
            let threads = Vec::from_iter(threads);
            let replies = threads.into_iter().map(|thread| {
                let thread = thread.map_err(|error| format!("cannot start a thread: {error}"))?;
                thread.join().expect("asking does not panic")
            });
            Vec::from_iter(replies)
        });
        replies.resize(requests.len(), Err(format!("only {NODES_MAX} nodes are asked at once")));
        replies
    }
}

fn describe(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::TimedOut => format!("it did not answer within {} s", TIMEOUT.as_secs()),
        // The client has escaped the error reply, and with it the quotes around a command's name.
        _ => error.to_string().replace("\\'", "'"),
    }
}
