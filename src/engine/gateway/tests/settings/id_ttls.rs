//! The id TTL of a namespace.

use super::*;
use dkc_types::calendar::CalendarUnit;
use dkc_wire::calls::calendars::CreateCalendar;
use dkc_wire::client::EventIds;

impl Server {
    fn with_days_at(level: FormatLevel) -> Server {
        let mut server = Server::start_at(level);
        server.gateways.iter_mut().for_each(|subject| subject.gateway.view.config.level = level);
        let periods = Some(Periods { seconds: DAY as u32, kept: 99 });
        server.change(&NamespacesRequest::Create(Namespace { name: "a".into(), periods, ..Namespace::default() }));
        server.list(STALE);
        server.at = Some(START - 1);
        server
    }

    fn set_id_ttl(&mut self, seconds: u32) -> ErrorCode {
        let change = NamespaceChange { id_ttl_seconds: Some(seconds), ..NamespaceChange::default() };
        code_of(&self.change(&NamespacesRequest::Set { id: ID, change, nonce: seconds.into() }))
    }

    fn count_event(&mut self, gateway: usize, ttl_seconds: Option<u32>) -> ErrorCode {
        let keys = packed(&keys(1));
        let ids = EventIds::new(&keys, ttl_seconds);
        match self.ask(gateway, |encoder, out| encoder.events(out, 1, (&keys, &[1]), ids, Update::Add, None)) {
            Reply::Increment(reply) => reply.outcome(0),
            other => code_of(&other),
        }
    }
}

#[test]
fn namespaces_take_an_id_ttl_and_events_a_long_one() {
    let mut server = Server::with_days_at(FormatLevel::OLDEST);
    assert_eq!([server.count_event(OPERATOR, Some(36 * DAY as u32)), server.set_id_ttl(60)], [ErrorCode::Ok; 2]);
    let namespace = Namespace { name: "b".into(), id_ttl_seconds: 60, ..Namespace::default() };
    assert_eq!(code_of(&server.change(&NamespacesRequest::Create(namespace))), ErrorCode::Ok);
    let mut call = CreateCalendar::new("c", CalendarUnit::Day, "UTC");
    call.id_ttl_seconds = 60;
    let call = call.with_retention().into();
    assert_eq!(code_of(&server.ask(OPERATOR, |encoder, out| encoder.control(out, 1, &call))), ErrorCode::Ok);

    server.at = Some(START - DAY - 1);
    assert_eq!([(); 2].map(|()| server.count_event(OPERATOR, None)), [ErrorCode::Ok, ErrorCode::Duplicate]);
}

#[test]
fn an_event_does_not_count_again_after_a_node_has_used_an_outdated_setting() {
    let mut server = Server::with_days_at(FormatLevel::NEWEST);
    server.set_id_ttl(2);
    server.list(STALE);
    server.set_id_ttl(7 * DAY as u32);
    assert_eq!(server.count_event(STALE, None), ErrorCode::Ok);
    server.pass(30);
    assert_eq!(server.count_event(OPERATOR, None), ErrorCode::TooOld);
}
