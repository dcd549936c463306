//! The blocking client's methods for [calendar periods](crate::types::calendar).

use super::Client;
use crate::client::report::{LocalNamespaceReport, NamespacesReport};
use crate::client::{ClientError, CreateCalendar, DescribeNamespace, Namespace, NamespaceInfo, SetZone};
use crate::types::error::ErrorCode;

impl Client {
    /// Creates a namespace whose periods are days, weeks or months in a time zone. Needs a cluster of format level 7.
    /// With [`CreateCalendar::accepts_changes`], it needs the `manage` permission only if the namespace is missing.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`]: it exists with other settings, the zone is unknown, or a limit was reached.
    pub fn create_calendar(&mut self, settings: CreateCalendar) -> Result<NamespaceInfo, ClientError> {
        let CreateCalendar { name, unit, accepts_changes, .. } = settings.clone();
        match self.control(settings) {
            Err(refusal @ ClientError::Refused { code: ErrorCode::Forbidden, .. }) if accepts_changes => {
                let found = self.report(NamespacesReport::named(&name))?.pop();
                found.filter(|info| info.calendar.as_ref().is_some_and(|calendar| calendar.unit == unit)).ok_or(refusal)
            }
            result => result,
        }
    }

    /// Gives a calendar namespace another time zone, or the newest rules of its zone. They apply after the next period.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`]: the namespace has no calendar, or the zone is unknown.
    pub fn set_zone(&mut self, namespace: &Namespace, zone: &str) -> Result<NamespaceInfo, ClientError> {
        self.control(SetZone::new(namespace.id, zone))
    }

    /// Reads the calendar of a namespace. It sends no request if the namespace cannot have one.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn describe_namespace(&mut self, namespace: &Namespace) -> Result<NamespaceInfo, ClientError> {
        if !namespace.may_have_calendar() {
            return Ok(namespace.clone().into());
        }
        self.control(DescribeNamespace(namespace.id))
    }

    /// Finds a namespace and its calendar for local reads. It needs no majority if the node knows the name. Do not use
    /// the result for writes: the namespace may have been dropped or replaced.
    ///
    /// # Errors
    /// [`ErrorCode::NoNamespace`]: no namespace has this name.
    pub fn namespace_local(&mut self, name: &str) -> Result<NamespaceInfo, ClientError> {
        self.report(LocalNamespaceReport::new(name))
    }

    /// Like [`Client::namespaces`], with their calendars.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub fn describe_namespaces(&mut self) -> Result<Vec<NamespaceInfo>, ClientError> {
        self.report(NamespacesReport::all())
    }
}
