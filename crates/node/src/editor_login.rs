//! The permissions of a document editor, which connects through the WebSocket listener.

use std::sync::Arc;

use crate::acl::Account;
use crate::node::Node;
use crate::table::{Names, OwnedArgs, TABLE};

/// The ACL user that an editor's commands run as.
pub struct EditorLogin {
    pub(crate) account: Arc<Account>,
    /// When the tokens for this name were last revoked, in Unix milliseconds.
    pub revoked_ms: Option<u64>,
}

impl EditorLogin {
    /// Returns the user, if it exists and is on. The caller has authenticated the editor.
    #[must_use]
    pub fn find(node: &Node, name: &[u8]) -> Option<EditorLogin> {
        let users = node.users();
        let account = Arc::clone(users.get(name).filter(|account| account.user.is_on)?);
        Some(EditorLogin { account, revoked_ms: users.revoked_ms.get(name).copied() })
    }

    /// The user's name.
    #[must_use]
    pub fn name(&self) -> &[u8] {
        &self.account.name
    }

    /// Whether the user may open this document.
    #[must_use]
    pub fn may_read(&self, key: &[u8]) -> bool {
        self.may_run(&[b"DOC.STATE", key]) && self.may_run(&[b"DOC.READ", key, b"$"])
    }

    /// Whether it may also edit the document.
    #[must_use]
    pub fn may_write(&self, key: &[u8]) -> bool {
        self.may_run(&[b"DOC.VECTOR", key]) && self.may_run(&[b"DOC.APPLY", key, b""])
    }

    fn may_run(&self, words: &[&[u8]]) -> bool {
        let call = OwnedArgs::of(words);
        let entry = TABLE.find_for(Names::Gateway, call.args());
        entry.is_some_and(|entry| self.account.user.check(entry, call.args()).is_ok())
    }
}
