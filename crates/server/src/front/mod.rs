//! Client listeners: binds their addresses, admits connections and assigns them to workers.

mod acceptor;
mod listener;
mod tls;

pub(crate) use acceptor::{Acceptor, Layers, is_denied, tune};
pub(crate) use listener::{Listener, bind, bind_gateways};
pub(crate) use tls::server_config;
pub(crate) use trefoil_node::event_loop::ListenerKind;
