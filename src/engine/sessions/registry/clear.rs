//! What the clear or the drop of a namespace does to the names of its sessions.

use super::SessionRegistry;
use dkc_types::ids::NamespaceId;
use dkc_types::session::namespace_of_session;

impl SessionRegistry {
    /// Forgets the names of a namespace whose counts are being deleted, so that their jobs can count again.
    ///
    /// A name with an open session expires instead. Shards may learn of the clear before they refuse the session, so
    /// some of its requests may outlive the clear. A second run would count them twice.
    pub fn end_names_of(&mut self, namespace: NamespaceId) {
        let names = self.names.iter().filter(|(name, _)| namespace_of_session(name) == namespace);
        let names: Vec<_> = names.map(|(name, record)| (name.clone(), record.session, record.closed)).collect();
        for (name, session, is_closed) in names {
            let was_open = self.end(session);
            if is_closed || !was_open {
                self.remove_name(&name);
            }
        }
    }

    /// Ends the sessions of dropped namespaces, and forgets their names. No namespace gets such a number again, so no
    /// job can count twice.
    pub fn forget_dropped_names(&mut self, was_dropped: impl Fn(NamespaceId) -> bool) {
        let names = self.names.iter().filter(|(name, _)| was_dropped(namespace_of_session(name)));
        let names: Vec<_> = names.map(|(name, record)| (name.clone(), record.session)).collect();
        for (name, session) in names {
            self.end(session);
            self.remove_name(&name);
        }
    }
}
