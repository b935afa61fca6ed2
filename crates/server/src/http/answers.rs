//! What is answered to a request, without sockets.

use std::sync::{Arc, PoisonError, RwLock};

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use hyper::{Method, Response, StatusCode};
use trefoil_admin::metrics;
use trefoil_node::node::Node;
use trefoil_replica::readiness::readiness;

use super::probe::ForwardingProbe;

const INDEX: &str = "Trefoil\n\n\
    /metrics  numbers for Prometheus\n\
    /readyz   200 if client commands work, otherwise 503 and the reason\n\
    /healthz  the same, but also 200 on a witness and during CLIENT PAUSE\n\
    /livez    200 while the process runs\n";

/// How far the process is.
#[derive(Default)]
pub(super) enum Stage {
    /// Data is loaded from disk.
    #[default]
    Loading,
    /// Clients are let in.
    Serving(Arc<Node>),
    /// They are not any more.
    Stopping,
}

/// See the module.
#[derive(Default)]
pub(super) struct Answers {
    stage: RwLock<Stage>,
    probe: ForwardingProbe,
}

impl Answers {
    pub(super) fn set_stage(&self, stage: Stage) {
        *self.stage.write().unwrap_or_else(PoisonError::into_inner) = stage;
    }

    fn node(&self) -> Result<Arc<Node>, &'static str> {
        match &*self.stage.read().unwrap_or_else(PoisonError::into_inner) {
            Stage::Serving(node) => Ok(Arc::clone(node)),
            Stage::Loading => Err("loading"),
            Stage::Stopping => Err("stopping"),
        }
    }

    /// The answer to a request at this time, Unix milliseconds.
    pub(super) fn answer(&self, method: &Method, path: &str, now_ms: u64) -> Response<Full<Bytes>> {
        if method != Method::GET && method != Method::HEAD {
            let mut response =
                text(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD are allowed\n".into());
            response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
            return response;
        }
        match path {
            "/" => text(StatusCode::OK, INDEX.into()),
            "/metrics" => self.metrics(now_ms),
            "/healthz" => verdict(self.health()),
            "/readyz" => verdict(self.readiness(now_ms)),
            "/livez" => text(StatusCode::OK, "ok\n".into()),
            _ => text(StatusCode::NOT_FOUND, "not found; / lists the endpoints\n".into()),
        }
    }

    fn metrics(&self, now_ms: u64) -> Response<Full<Bytes>> {
        let mut response =
            text(StatusCode::OK, metrics::exposition(self.node().ok().as_ref(), now_ms));
        let kind = HeaderValue::from_static(metrics::CONTENT_TYPE);
        response.headers_mut().insert(CONTENT_TYPE, kind);
        response
    }

    /// The node's role if it does its job, otherwise the reason why it doesn't.
    fn health(&self) -> Result<&'static str, String> {
        let node = self.node()?;
        let role = readiness(&node).map_err(|reason| reason.to_string())?;
        if !node.settings.replication.is_witness() {
            self.probe.check(&node)?;
        }
        Ok(role.name())
    }

    /// Like [`Answers::health`], but also fails if the node deliberately serves no commands.
    fn readiness(&self, now_ms: u64) -> Result<&'static str, String> {
        let node = self.node()?;
        if node.settings.replication.is_witness() {
            return Err("a witness holds no data and serves no clients".into());
        }
        if node.pause_left(now_ms).is_some() {
            return Err("clients are paused".into());
        }
        let role = self.health()?;
        // A rolling replacement must not stop the next voter before this node has its vote.
        if node.control_plane.view().is_some_and(|view| view.awaits_vote) {
            return Err("joining: this node may still have to take over a vote".into());
        }
        Ok(role)
    }
}

fn verdict(state: Result<&str, String>) -> Response<Full<Bytes>> {
    match state {
        Ok(role) => text(StatusCode::OK, format!("ok: {role}\n")),
        Err(reason) => text(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
    }
}

fn text(status: StatusCode, body: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(answers: &Answers, method: Method, path: &str) -> u16 {
        answers.answer(&method, path, 1).status().as_u16()
    }

    #[test]
    fn only_reading_is_allowed_and_only_what_there_is() {
        let answers = Answers::default();
        assert_eq!(status(&answers, Method::GET, "/"), 200);
        assert_eq!(status(&answers, Method::HEAD, "/metrics"), 200);
        assert_eq!(status(&answers, Method::POST, "/metrics"), 405);
        assert_eq!(status(&answers, Method::GET, "/metrics/"), 404);
    }

    #[test]
    fn a_node_that_loads_or_stops_lives_and_is_not_healthy() {
        let answers = Answers::default();
        for stage in [Stage::Loading, Stage::Stopping] {
            answers.set_stage(stage);
            for path in ["/healthz", "/readyz"] {
                assert_eq!(status(&answers, Method::GET, path), 503);
            }
            assert_eq!(status(&answers, Method::GET, "/livez"), 200);
        }
    }
}
