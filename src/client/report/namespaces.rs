//! Namespaces with their calendars. The list of namespaces has no calendars, so each takes a request.

use super::{Report, ShardStarts};
use crate::core::{Answer, AnyOp, Op};
use crate::{ClientError, Namespace, NamespaceInfo, Scope, missing_namespace};
use dkc_types::error::ErrorCode;
use dkc_wire::calls::calendars::DescribeNamespace;
use dkc_wire::calls::local_state::ReadLocalState;
use dkc_wire::client::NamespacesRequest;

/// Reads the calendars of namespaces. It leaves out a namespace that it finds dropped.
#[derive(Clone, Debug)]
pub struct NamespacesReport {
    namespaces: Vec<NamespaceInfo>,
    /// The positions of the namespaces that are still to be read, ascending. Empty before the list is read.
    unread: Vec<usize>,
    /// The only name to take from the list, if not all are wanted.
    name: Option<String>,
}

impl NamespacesReport {
    /// All namespaces that the user may read.
    #[must_use]
    pub fn all() -> NamespacesReport {
        NamespacesReport { namespaces: Vec::new(), unread: Vec::new(), name: None }
    }

    /// The namespace with this name, if it exists and the user may read it.
    #[must_use]
    pub fn named(name: &str) -> NamespacesReport {
        NamespacesReport { name: Some(name.to_owned()), ..NamespacesReport::all() }
    }

    /// Only these namespaces. `Err` is the result, if it needs no request.
    pub fn of(namespaces: Vec<Namespace>) -> Result<NamespacesReport, Vec<NamespaceInfo>> {
        let unread: Vec<_> = (0..namespaces.len()).filter(|at| namespaces[*at].may_have_calendar()).collect();
        let namespaces = namespaces.into_iter().map(NamespaceInfo::from).collect();
        if unread.is_empty() { Err(namespaces) } else { Ok(NamespacesReport { namespaces, unread, name: None }) }
    }
}

impl Report for NamespacesReport {
    type Output = Vec<NamespaceInfo>;

    fn request(&self) -> (Scope, AnyOp) {
        let describe = |at: &usize| DescribeNamespace(self.namespaces[*at].namespace.id).into();
        (Scope::default(), self.unread.last().map_or(Op::Namespaces(NamespacesRequest::List).into(), describe))
    }

    fn step(
        &mut self,
        result: Result<Answer, ClientError>,
        _: &ShardStarts,
    ) -> Result<Option<Self::Output>, ClientError> {
        let Some(at) = self.unread.pop() else {
            let mut listed = result?.into_namespaces()?;
            listed.retain(|namespace| self.name.as_ref().is_none_or(|name| *name == namespace.name));
            return Ok(NamespacesReport::of(listed).map(|report| *self = report).err());
        };
        match result.and_then(Answer::into_reply::<DescribeNamespace>) {
            Err(error) if error.code() == Some(ErrorCode::NoNamespace) => _ = self.namespaces.remove(at),
            info => self.namespaces[at] = info?,
        }
        Ok(self.unread.is_empty().then(|| std::mem::take(&mut self.namespaces)))
    }
}

/// Finds a namespace for local reads: in the copy of one node, and only if that lacks it in the meta shard.
#[derive(Debug)]
pub(crate) struct LocalNamespaceReport {
    name: String,
    lookup: Option<NamespacesReport>,
}

impl LocalNamespaceReport {
    pub(crate) fn new(name: &str) -> LocalNamespaceReport {
        LocalNamespaceReport { name: name.to_owned(), lookup: None }
    }
}

impl Report for LocalNamespaceReport {
    type Output = NamespaceInfo;

    fn request(&self) -> (Scope, AnyOp) {
        let local = || (Scope::default(), ReadLocalState::Namespace(self.name.clone()).into());
        self.lookup.as_ref().map_or_else(local, Report::request)
    }

    fn step(
        &mut self,
        result: Result<Answer, ClientError>,
        shards: &ShardStarts,
    ) -> Result<Option<NamespaceInfo>, ClientError> {
        let Some(lookup) = &mut self.lookup else {
            self.lookup = Some(NamespacesReport::named(&self.name));
            return found_locally(result);
        };
        let found = lookup.step(result, shards)?;
        found.map(|mut found| found.pop().ok_or_else(|| missing_namespace(&self.name))).transpose()
    }
}

/// Interprets the result of [`ReadLocalState::Namespace`]. `None` if the meta shard has to be asked: the node may not
/// have learned of the namespace yet.
pub fn found_locally(result: Result<Answer, ClientError>) -> Result<Option<NamespaceInfo>, ClientError> {
    match result.and_then(Answer::into_reply::<ReadLocalState>) {
        Err(ClientError::Refused { code: ErrorCode::TooLarge, .. }) => Ok(None),
        result => Ok(result?.namespace),
    }
}
