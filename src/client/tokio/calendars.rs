//! The tokio client's methods for [calendar periods](dkc_types::calendar) and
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
    /// With [`CreateCalendar::accepts_changes`], it requires the `manage` permission only if the namespace does not
    /// exist.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`]: it exists with different settings, the zone is unknown, or a limit was reached.
    pub async fn create_calendar(&self, settings: CreateCalendar) -> Result<NamespaceInfo, ClientError> {
        self.report(CreationReport::calendar(settings)).await
    }

    /// Gives a calendar namespace a different time zone, or the newest rules of its zone. They apply after the next
    /// period.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`]: the namespace has no calendar, or the zone is unknown.
    pub async fn set_zone(&self, namespace: &Namespace, zone: &str) -> Result<NamespaceInfo, ClientError> {
        self.control(SetZone::new(namespace.id, zone)).await
    }

    /// Closes the period that contains the time `through`, in seconds since 1970, and all earlier periods. From then on
    /// writes fail with [`ErrorCode::PeriodClosed`], except the settles of live holds, for which this call waits. Once
    /// it succeeds, linearizable reads of these periods are final. It is safe to repeat.
    ///
    /// # Errors
    /// [`ErrorCode::HoldsRemain`]: the timeout came before the last hold ended. [`ErrorCode::Refused`]: the namespace
    /// has no periods, or the period has not ended.
    pub async fn close_periods(&self, namespace: &Namespace, through: u64) -> Result<Namespace, ClientError> {
        self.report(ClosingReport::close(namespace.id, UnixSeconds(through))).await
    }

    /// Like [`Client::close_periods`], but ends the live holds, so that their settles fail.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`]: the namespace has no periods, or the period has not ended.
    pub async fn force_close_periods(&self, namespace: &Namespace, through: u64) -> Result<Namespace, ClientError> {
        self.report(ClosingReport::force_close(namespace.id, UnixSeconds(through))).await
    }

    /// Reopens the period that contains the time `at`, in seconds since 1970, until it is closed again.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`]: the namespace has no periods, or another period is reopened.
    pub async fn reopen_period(&self, namespace: &Namespace, at: u64) -> Result<Namespace, ClientError> {
        self.report(ClosingReport::reopen(namespace.id, Some(UnixSeconds(at)))).await
    }

    /// Reopens all closed periods.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`]: the namespace has no periods.
    pub async fn reopen_all_periods(&self, namespace: &Namespace) -> Result<Namespace, ClientError> {
        self.report(ClosingReport::reopen(namespace.id, None)).await
    }

    /// Reads the calendar of a namespace. It sends no request if the namespace cannot have one.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn describe_namespace(&self, namespace: &Namespace) -> Result<NamespaceInfo, ClientError> {
        if !namespace.may_have_calendar() {
            return Ok(namespace.clone().into());
        }
        self.control(DescribeNamespace(namespace.id)).await
    }

    /// Finds a namespace and its calendar for local reads. It needs no majority if the node knows the name. Do not use
    /// the result for writes: the namespace may have been dropped or replaced.
    ///
    /// # Errors
    /// [`ErrorCode::NoNamespace`]: no namespace has this name.
    pub async fn namespace_local(&self, name: &str) -> Result<NamespaceInfo, ClientError> {
        self.report(LocalNamespaceReport::new(name)).await
    }

    /// Like [`Client::namespaces`], with their calendars.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn describe_namespaces(&self) -> Result<Vec<NamespaceInfo>, ClientError> {
        self.report(NamespacesReport::all()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CalendarUnit, Options, blocking};
    use dkc_engine::host::Server;
    use dkc_types::error::ErrorCode;
    use dkc_types::ids::Revision;
    use dkc_types::user::{Right, Rights, Token, User};
    use dkc_wire::calls::users::CreateUser;

    #[test]
    fn both_clients_accept_an_existing_namespace_with_only_the_right_to_count() {
        let server = Server::start();
        server.set_time(UnixSeconds(1_800_000_000));
        let login = |token| Options::new(server.endpoints()).token(token);
        let plain = |name: &str| Namespace { name: name.into(), ..Namespace::default() };
        let usage = |unit, accepts_changes| {
            let mut call = CreateCalendar::new("usage", unit, "UTC");
            call.accepts_changes = accepts_changes;
            call
        };

        let mut admin = blocking::Client::with_options(&login(server.operator_key().into()));
        admin.create_namespace(plain("views")).unwrap();
        admin.create_calendar(usage(CalendarUnit::Month, false)).unwrap();
        let mut token = Token { revision: Revision(0), secret: 7 };
        let user = User { name: "web".into(), hash: token.hash(), rights: Rights::of(Right::Count), ..User::default() };
        token.revision = admin.call(CreateUser { user, last_drop: Revision(0) }).unwrap().revision;

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let client = runtime.block_on(async { Client::with_options(&login(token)) });
        let mut blocking = blocking::Client::with_options(&login(token));
        let forbidden = Err(Some(ErrorCode::Forbidden));
        for (name, expected) in [("views", Ok(())), ("usage", forbidden), ("missing", forbidden)] {
            let results =
                [blocking.ensure_namespace(plain(name)), runtime.block_on(client.ensure_namespace(plain(name)))];
            assert_eq!(results.map(code), [expected; 2], "{name}");
        }
        for (call, expected) in [
            (usage(CalendarUnit::Month, true), Ok(())),
            (usage(CalendarUnit::Month, false), forbidden),
            (usage(CalendarUnit::Week, true), forbidden),
        ] {
            let results = [blocking.create_calendar(call.clone()), runtime.block_on(client.create_calendar(call))];
            assert_eq!(results.map(code), [expected; 2]);
        }
    }

    fn code<T>(result: Result<T, ClientError>) -> Result<(), Option<ErrorCode>> {
        result.map(drop).map_err(|error| error.code())
    }
}
