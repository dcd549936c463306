//! The blocking client's methods for [calendar periods](dkc_types::calendar) and
//! [closed periods](dkc_types::closing).

use super::Client;
use crate::report::{ClosingReport, CreationReport, LocalNamespaceReport, NamespacesReport};
use crate::{ClientError, CreateCalendar, DescribeNamespace, Namespace, NamespaceInfo, SetZone};
#[cfg(doc)]
use dkc_types::error::ErrorCode;
use dkc_types::ids::UnixSeconds;

impl Client {
    /// Creates a namespace whose periods are days, weeks or months in a time zone. A metered one has a
    /// [default maximum](Namespace::UNLIMITED) of 0.
    /// With [`CreateCalendar::accepts_changes`], it needs the `manage` permission only if the namespace is missing.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`]: it exists with other settings, the zone is unknown, or a limit was reached.
    pub fn create_calendar(&mut self, settings: CreateCalendar) -> Result<NamespaceInfo, ClientError> {
        self.report(CreationReport::calendar(settings))
    }

    /// Gives a calendar namespace another time zone, or the newest rules of its zone. They apply after the next period.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`]: the namespace has no calendar, or the zone is unknown.
    pub fn set_zone(&mut self, namespace: &Namespace, zone: &str) -> Result<NamespaceInfo, ClientError> {
        self.control(SetZone::new(namespace.id, zone))
    }

    /// Closes the period that contains the time `through`, in seconds since 1970, and all earlier periods. From then on
    /// writes fail with [`ErrorCode::PeriodClosed`], except the settles of live holds, for which this call waits. Once
    /// it succeeds, linearizable reads of these periods are final. It is safe to repeat.
    ///
    /// # Errors
    /// [`ErrorCode::HoldsRemain`]: the timeout came before the last hold ended. [`ErrorCode::Refused`]: the namespace
    /// has no periods, or the period has not ended.
    pub fn close_periods(&mut self, namespace: &Namespace, through: u64) -> Result<Namespace, ClientError> {
        self.report(ClosingReport::close(namespace.id, UnixSeconds(through)))
    }

    /// Like [`Client::close_periods`], but ends the live holds, so that their settles fail.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`]: the namespace has no periods, or the period has not ended.
    pub fn force_close_periods(&mut self, namespace: &Namespace, through: u64) -> Result<Namespace, ClientError> {
        self.report(ClosingReport::force_close(namespace.id, UnixSeconds(through)))
    }

    /// Reopens the period that contains the time `at`, in seconds since 1970, until it is closed again.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`]: the namespace has no periods, or another period is reopened.
    pub fn reopen_period(&mut self, namespace: &Namespace, at: u64) -> Result<Namespace, ClientError> {
        self.report(ClosingReport::reopen(namespace.id, Some(UnixSeconds(at))))
    }

    /// Reopens all closed periods.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`]: the namespace has no periods.
    pub fn reopen_all_periods(&mut self, namespace: &Namespace) -> Result<Namespace, ClientError> {
        self.report(ClosingReport::reopen(namespace.id, None))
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
