//! Decides whether a browser may open a document.

use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_node::clients::DEFAULT_USER;
use trefoil_node::editor_login::EditorLogin;
use trefoil_node::node::Node;

use crate::KEY_BYTES_MAX;
use crate::close::Close;
use crate::token::{Access, Claims};

/// The permission to open one document.
pub(crate) struct Grant {
    pub(crate) login: EditorLogin,
    pub(crate) is_writer: bool,
    pub(crate) may_create: bool,
    /// Whether the copy of a deleted document may create the key again.
    pub(crate) may_restore: bool,
    /// The generation that the document must have.
    pub(crate) generation: Option<u64>,
    /// In Unix milliseconds.
    pub(crate) expires_ms: u64,
}

/// The settings that decide about access. Open documents are checked again when they change.
#[derive(PartialEq, Eq, Default)]
pub(crate) struct Policy {
    secrets: Vec<Vec<u8>>,
    requires_auth: bool,
    is_protected: bool,
}

/// A browser's claim to a document.
#[derive(Clone, Copy)]
pub(crate) struct Request<'r> {
    pub(crate) key: &'r [u8],
    pub(crate) token: &'r [u8],
    pub(crate) peer: SocketAddr,
}

impl Policy {
    pub(crate) fn of(node: &Node) -> Policy {
        Policy {
            secrets: node.replica.settings.websocket.secrets(),
            requires_auth: node.requires_auth(),
            is_protected: node.replica.settings.protected_mode.load(Relaxed),
        }
    }

    pub(crate) fn grant(&self, node: &Node, ask: Request<'_>, now_ms: u64) -> Result<Grant, Close> {
        let unauthorized = |reason| Close::new(Close::UNAUTHORIZED, reason);
        if !(1..=KEY_BYTES_MAX).contains(&ask.key.len()) {
            return Err(Close::new(Close::INVALID, "a document's name has 1 to 1024 bytes"));
        } else if self.secrets.is_empty() {
            let is_remote = !ask.peer.ip().to_canonical().is_loopback();
            if self.requires_auth || (self.is_protected && is_remote) {
                return Err(unauthorized("this node needs tokens, but has no websocket-secret"));
            }
            let login = reader(node, DEFAULT_USER, ask.key)?;
            let is_writer = login.may_write(ask.key);
            return Ok(Grant {
                login,
                is_writer,
                may_create: true,
                may_restore: true,
                generation: None,
                expires_ms: u64::MAX,
            });
        }
        let claims = Claims::verify(ask.token, &self.secrets, now_ms).map_err(unauthorized)?;
        if claims.key.as_bytes() != ask.key {
            return Err(Close::new(Close::FORBIDDEN, "the token is for another document"));
        }
        let user = claims.user.as_ref().map_or(DEFAULT_USER, |name| name.as_bytes());
        let (login, is_writer) = (reader(node, user, ask.key)?, claims.access == Access::Write);
        if let Some(revoked_ms) = login.revoked_ms {
            claims.check_issued_after(revoked_ms, now_ms).map_err(unauthorized)?;
        }
        if is_writer && !login.may_write(ask.key) {
            return Err(Close::new(Close::FORBIDDEN, "the ACL user may not edit this document"));
        }
        let generation = claims.generation.as_ref().map(|it| u64::from_str_radix(it, 16));
        let wrong = |_| unauthorized("the token's generation is not one that DOC.INFO shows");
        Ok(Grant {
            login,
            is_writer,
            may_create: claims.create != Some(false),
            may_restore: claims.create == Some(true),
            generation: generation.transpose().map_err(wrong)?,
            expires_ms: claims.expires_ms(),
        })
    }
}

fn reader(node: &Node, user: &[u8], key: &[u8]) -> Result<EditorLogin, Close> {
    let login = EditorLogin::find(node, user).filter(|login| login.may_read(key));
    login.ok_or(Close::new(Close::FORBIDDEN, "the ACL user is off, or may not read this document"))
}
