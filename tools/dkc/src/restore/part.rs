//! The part of a backup that the options select.

use crate::args::{At, RestoreArgs, UsageError};
use crate::output::keys::{self, escape};
use crate::requests::periods::selected_namespace;
use anyhow::{Context, ensure};
use dkc::backup::Selection;
use dkc::client::Namespace;
use dkc::client::blocking::Client;

/// What is restored.
pub(super) struct Part {
    /// Whether the default namespace is. Otherwise `namespaces` has exactly one.
    pub(super) has_default: bool,
    /// The other namespaces, with their numbers in the backup.
    pub(super) namespaces: Vec<Namespace>,
    /// Only this period.
    pub(super) at: Option<At>,
    /// Only keys that begin with these bytes.
    pub(super) prefix: Option<Vec<u8>>,
}

impl Part {
    pub(super) fn new(client: &mut Client, args: &RestoreArgs, selection: &Selection<'_>) -> anyhow::Result<Part> {
        let prefix = args.prefix.as_ref().map(|prefix| match prefix.is_empty() {
            true => Ok(Vec::new()),
            false => keys::from_argument(prefix, args.escaped),
        });
        let prefix = prefix.transpose()?;
        // At the prompt, the options were given before, and the client has them.
        let name = args.scope.namespace.clone().or(selected_namespace(client)?.map(|namespace| namespace.name));
        let at = args.scope.at.or(client.scope().at.map(At::Time));
        let all = selection.namespaces.values();
        let Some(name) = name else {
            ensure!(at.is_none(), UsageError("--at needs --namespace: only namespaces have periods".to_owned()));
            let namespaces = all.filter(|_| prefix.is_none()).cloned().collect();
            return Ok(Part { has_default: true, namespaces, at, prefix });
        };
        let shown = escape(name.as_bytes());
        let namespace = all.into_iter().find(|namespace| namespace.name == name);
        let namespace = namespace
            .with_context(|| format!("the backup has no namespace {shown}; `dkc inspect backup` lists all"))?;
        ensure!(at.is_none() || namespace.periods.is_some(), "namespace {shown} has no periods, so --at does not fit");
        Ok(Part { has_default: false, namespaces: vec![namespace.clone()], at, prefix })
    }

    /// Whether all keys of the selected namespaces are restored.
    pub(super) fn has_whole_namespaces(&self) -> bool {
        self.prefix.is_none() && self.at.is_none()
    }

    pub(super) fn is_everything(&self) -> bool {
        self.has_default && self.has_whole_namespaces()
    }
}
