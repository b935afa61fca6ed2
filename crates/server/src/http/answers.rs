//! Routes a request and computes its response, without sockets.

use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use hyper::header::{ACCEPT, ALLOW, AUTHORIZATION, VARY};
use hyper::{Method, StatusCode};
use trefoil_admin::metrics::{Format, exposition};
use trefoil_node::acl::Account;
use trefoil_node::node::Node;
use trefoil_replica::health::Cause;
use trefoil_replica::health::readiness::{draining, readiness};
use trefoil_status::cluster::{NodeFilter, Status};
use trefoil_status::reader::Reader;

use super::access::{Access, login};
use super::data::{self, DataRoutes};
use super::message::{Request, Response, json, json_error, response, text, with_header};
use super::probe::ForwardingProbe;
use super::{balancer, console, exposure, tls};
use crate::status::Collector;

const INDEX: &str = "Trefoil\n\n\
    /metrics  numbers for Prometheus\n\
    /readyz   200 if client commands work, otherwise 503 and the reason\n\
    /healthz  the same, but also 200 on a witness, in a drain and during CLIENT PAUSE\n\
    /livez    200 while the process runs\n\
    /primary  200 if this node is ready and runs writes itself\n\
    /replica  200 on a ready follower or leaderless node; takes ?max-lag-ms=\n\n\
    /console/         the web console\n\
    /api/status       the cluster's status as JSON\n\
    /api/lag-history  each node's lag and load in the last hour\n\
    /api/node         a node's commands, clients and settings; takes ?name=\n\
    /api/keys         a page of keys; takes ?prefix=&db=&cursor=\n\
    /api/key          a key on each of its replicas; takes ?name=&db=\n\
    /api/conflicts    a page of the conflict logs; takes ?cursor=\n\
    /api/top          what uses the memory and the time; takes ?prefix=\n\
    /api/nodes        healthy nodes; takes ?role=&region=&max-lag-ms=\n\
    /api/targets      the same for Prometheus's HTTP service discovery\n";

const PROXY_INDEX: &str = "Trefoil proxy\n\n\
    /metrics  numbers for Prometheus\n\
    /readyz   200 if every shard's leader takes commands, otherwise 503 and the reason\n\
    /healthz  the same, but also 200 during CLIENT PAUSE\n\
    /livez    200 while the process runs\n";
/// The other routes would describe a proxy as a follower without data.
const PROXY_ROUTES: [&str; 4] = ["/metrics", "/readyz", "/healthz", "/livez"];
/// The command that service discovery needs.
const DISCOVERY: &str = "role";
const NOT_FOUND: &str = "not found; / lists the endpoints\n";

/// Why `/readyz` fails on a witness.
pub(super) const WITNESS: &str = "a witness holds no data and serves no clients";

/// The state of the process as its service manager sees it.
pub(crate) enum Phase {
    Loading,
    /// Start-up can't go on without other nodes or DNS.
    Waiting(String),
    /// The node has started, but client commands would fail.
    Unready(String),
    Ready,
    Stopping,
}

/// The stage of the process's life cycle.
#[derive(Default)]
pub(super) enum Stage {
    /// The node is loading its data from disk.
    #[default]
    Loading,
    /// The node waits for its name to resolve or to be admitted to a cluster, for this reason.
    Waiting(String),
    /// The node accepts clients.
    Serving(Arc<Node>),
    /// The node is shutting down and accepts no more clients.
    Stopping,
}

/// The HTTP router, with the state that it needs to compute responses.
#[derive(Default)]
pub(super) struct Answers {
    stage: RwLock<Stage>,
    /// The console and its API need TLS, because the client port does.
    is_tls_only: bool,
    pub(super) probe: ForwardingProbe,
    access: Access,
    data: DataRoutes,
    pub(super) collector: OnceLock<Arc<Collector>>,
}

impl Answers {
    pub(super) fn new(is_tls_only: bool) -> Answers {
        Answers { is_tls_only, ..Answers::default() }
    }

    pub(super) fn set_stage(&self, stage: Stage) {
        *self.stage.write().unwrap_or_else(PoisonError::into_inner) = stage;
    }

    pub(super) fn phase(&self) -> Phase {
        match &*self.stage.read().unwrap_or_else(PoisonError::into_inner) {
            Stage::Loading => Phase::Loading,
            Stage::Waiting(reason) => Phase::Waiting(reason.clone()),
            Stage::Serving(node) => readiness(&node.replica)
                .map_or_else(|why| Phase::Unready(why.to_string()), |_| Phase::Ready),
            Stage::Stopping => Phase::Stopping,
        }
    }

    fn node(&self) -> Result<Arc<Node>, String> {
        match &*self.stage.read().unwrap_or_else(PoisonError::into_inner) {
            Stage::Serving(node) => Ok(Arc::clone(node)),
            Stage::Loading => Err("loading".into()),
            Stage::Waiting(reason) => Err(format!("starting; {reason}")),
            Stage::Stopping => Err("stopping".into()),
        }
    }

    /// May block while it waits for other nodes.
    pub(super) fn answer(&self, request: &Request) -> Response {
        if ![Method::GET, Method::HEAD].contains(&request.head.method) {
            let refusal = text(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD are allowed\n");
            return with_header(refusal, ALLOW, "GET, HEAD");
        }
        let ready = || self.readiness(request.now_ms).and_then(|_| self.node());
        let is_proxy = self.node().is_ok_and(|node| node.topology().is_proxy());
        match request.head.uri.path() {
            "/" if is_proxy => text(StatusCode::OK, PROXY_INDEX),
            path if is_proxy && !PROXY_ROUTES.contains(&path) => {
                text(StatusCode::NOT_FOUND, NOT_FOUND)
            }
            "/" => {
                let is_browser = request.header(ACCEPT).contains("text/html");
                let page = is_browser.then(|| self.console_file(request, ""));
                let index = page.flatten().unwrap_or_else(|| text(StatusCode::OK, INDEX));
                with_header(index, VARY, "Accept")
            }
            "/metrics" => {
                let format = Format::negotiate(request.header(ACCEPT));
                let body = self.metrics(request.now_ms, format);
                with_header(response(StatusCode::OK, format.content_type(), body), VARY, "Accept")
            }
            "/healthz" => verdict(self.health()),
            "/readyz" => verdict(self.readiness(request.now_ms)),
            "/livez" => text(StatusCode::OK, "ok\n"),
            "/primary" => verdict(ready().and_then(|node| balancer::primary(&node))),
            "/replica" => match balancer::max_lag_ms(request) {
                Ok(limit) => verdict(ready().and_then(|node| balancer::replica(&node, limit))),
                Err(reason) => text(StatusCode::BAD_REQUEST, reason),
            },
            "/api/status" => self.api(request, "replication|status", |collector, node, account| {
                let login = login(request, account);
                let reader = match exposure::check(node, request, account) {
                    Ok(()) => login.reader(),
                    Err(_) => Reader::without_data(),
                };
                json(StatusCode::OK, &*collector.status(node, reader))
            }),
            "/api/lag-history" => self.api(request, "replication|status", |collector, node, _| {
                json(StatusCode::OK, &*collector.lag_history(node))
            }),
            "/api/node" => self.data(request, data::node),
            "/api/keys" => self.data(request, data::keys),
            "/api/key" => self.data(request, data::key),
            "/api/conflicts" => self.data(request, data::conflicts),
            "/api/top" => self.data(request, data::top),
            "/api/nodes" => self.discover(request, Status::select_nodes),
            "/api/targets" => self.discover(request, Status::select_targets),
            path => path
                .strip_prefix("/console/")
                .and_then(|path| self.console_file(request, path))
                .unwrap_or_else(|| text(StatusCode::NOT_FOUND, NOT_FOUND)),
        }
    }

    fn lacks_tls(&self, request: &Request) -> bool {
        self.is_tls_only && !request.is_tls
    }

    fn console_file(&self, request: &Request, path: &str) -> Option<Response> {
        if self.lacks_tls(request) { Some(tls::redirect(request)) } else { console::file(path) }
    }

    /// The cluster's health comes from the same status as `trefoil status`, so the alert rules
    /// agree with it, even about nodes that Prometheus does not scrape.
    fn metrics(&self, now_ms: u64, format: Format) -> String {
        let node = self.node().ok();
        let member = node.as_ref().filter(|node| !node.topology().is_proxy());
        let health = member.zip(self.collector.get()).and_then(|(node, it)| it.health(node));
        exposition(node.as_ref(), health, now_ms, format)
    }

    /// Answers from the other nodes' reports, if the request's user may run `command`.
    fn api(
        &self,
        request: &Request,
        command: &'static str,
        render: impl FnOnce(&Collector, &Node, &Arc<Account>) -> Response,
    ) -> Response {
        let parts = self.node().and_then(|node| Ok((node, self.collector.get().ok_or("loading")?)));
        let (node, collector) = match parts {
            Ok(parts) => parts,
            Err(stage) => {
                return json_error(
                    StatusCode::SERVICE_UNAVAILABLE,
                    &format!("The node is {stage}."),
                );
            }
        };
        let check = || self.access.check(&node, request, command);
        let admitted = match self.lacks_tls(request) {
            false => Some(check()),
            // In plain text, no password is asked for or checked. That leaves only service
            // discovery on a node that needs no login.
            true if command == DISCOVERY && !request.head.headers.contains_key(AUTHORIZATION) => {
                check().ok().map(Ok)
            }
            true => None,
        };
        match admitted {
            Some(Ok(account)) => render(collector, &node, &account),
            Some(Err(denial)) => denial.response(request),
            None => tls::refusal(),
        }
    }

    /// Answers with users' data. The nodes check the permissions for each part of it.
    fn data(&self, request: &Request, route: data::Route) -> Response {
        self.api(request, "replication|status", |collector, node, account| {
            match exposure::check(node, request, account) {
                Ok(()) => {
                    self.data.answer(request, (collector, node), login(request, account), route)
                }
                Err(denial) => denial.response(request),
            }
        })
    }

    fn discover(
        &self,
        request: &Request,
        select: fn(&Status, &NodeFilter) -> serde_json::Value,
    ) -> Response {
        let mut filter = NodeFilter::default();
        match request.query().try_for_each(|(name, value)| filter.set(&name, &value)) {
            Ok(()) => self.api(request, DISCOVERY, |collector, node, _| {
                json(
                    StatusCode::OK,
                    &select(&collector.status(node, Reader::without_data()), &filter),
                )
            }),
            Err(reason) => json_error(StatusCode::BAD_REQUEST, reason),
        }
    }

    /// The node's role if it does its job, otherwise the reason why it doesn't.
    fn health(&self) -> Result<&'static str, String> {
        let node = self.node()?;
        let role = match readiness(&node.replica) {
            Err(problem) if matches!(problem.cause, Cause::Draining | Cause::Evacuated) => {
                node.replica.replication.role()
            }
            other => other.map_err(|reason| reason.to_string())?,
        };
        if !node.topology().is_witness() {
            self.probe.check(&node)?;
        }
        Ok(if node.topology().is_proxy() { "proxy" } else { role.name() })
    }

    /// Like [`Answers::health`], but also fails if the node deliberately serves no commands.
    fn readiness(&self, now_ms: u64) -> Result<&'static str, String> {
        let node = self.node()?;
        if node.topology().is_witness() {
            return Err(WITNESS.into());
        }
        if node.replica.pause_left(now_ms).is_some() {
            return Err("clients are paused".into());
        }
        draining(&node.replica).map_or(Ok(()), |problem| Err(problem.to_string()))?;
        let role = self.health()?;
        // A rolling replacement must not stop the next voter before this node has its vote.
        if node.replica.control_plane.view().is_some_and(|view| view.awaits_vote) {
            return Err(
                "joining: this node may still have to take over a vote or become electable".into(),
            );
        }
        Ok(role)
    }
}

fn verdict(state: Result<&str, String>) -> Response {
    match state {
        Ok(role) => text(StatusCode::OK, format!("ok: {role}\n")),
        Err(reason) => text(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(answers: &Answers, method: Method, path: &str) -> u16 {
        let request = hyper::Request::builder().method(method).uri(path).body(());
        let (head, ()) = request.expect("a valid request").into_parts();
        let peer = ([127, 0, 0, 1], 1).into();
        answers
            .answer(&Request { head, peer, local: peer, is_tls: false, now_ms: 1 })
            .status()
            .as_u16()
    }

    #[test]
    fn only_reads_of_known_paths_are_allowed() {
        let answers = Answers::default();
        assert_eq!(status(&answers, Method::GET, "/"), 200);
        assert_eq!(status(&answers, Method::HEAD, "/metrics"), 200);
        assert_eq!(status(&answers, Method::POST, "/metrics"), 405);
        assert_eq!(status(&answers, Method::GET, "/metrics/"), 404);
    }

    #[test]
    fn a_loading_or_stopping_node_is_live_but_not_healthy() {
        let answers = Answers::default();
        for stage in [Stage::Loading, Stage::Stopping] {
            answers.set_stage(stage);
            for path in ["/healthz", "/readyz", "/primary", "/replica", "/api/status"] {
                assert_eq!(status(&answers, Method::GET, path), 503);
            }
            assert_eq!(status(&answers, Method::GET, "/livez"), 200);
        }
    }
}
