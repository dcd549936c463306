//! The calls about calendar namespaces. Each replies with the namespace and its calendar.

use flatbuffers::{FlatBufferBuilder, WIPOffset};

use super::{Control, Payload, fb, finish};
use crate::client::namespaces;
use crate::payload::{PayloadError, expect_length, root};
use dkc_types::calendar::{Calendar, CalendarUnit, Calendars, NamespaceInfo, UtcOffsets};
use dkc_types::error::ErrorCode;
use dkc_types::ids::{NamespaceId, UnixSeconds};
use dkc_types::limits::{
    CALENDAR_BYTES_MAX, CALENDARS_MAX, EVENT_TTL_SECONDS_DEFAULT, NAMESPACE_NAME_BYTES_MAX, TIME_ZONE_NAME_BYTES_MAX,
};
use dkc_types::update::Bounds;

/// Maximum size of an encoded reply.
pub(crate) const REPLY_BYTES_MAX: usize = CALENDAR_BYTES_MAX + NAMESPACE_NAME_BYTES_MAX + 256;
/// The tables of an encoded [`NamespaceInfo`]: itself, its settings, its calendar and its time zone.
pub(super) const INFO_TABLES_MAX: usize = 4;

/// Creates a namespace with calendar periods. It succeeds if the namespace exists with the same settings.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CreateCalendar {
    /// The name of the namespace.
    pub name: String,
    /// The length of a period.
    pub unit: CalendarUnit,
    /// The name of the time zone, such as `Europe/Berlin` or `UTC`.
    pub zone: String,
    /// How many finished periods can be read, or [`CreateCalendar::DEFAULT_RETENTION`].
    pub kept: u32,
    /// The lowest and the highest count of each key.
    pub bounds: Bounds,
    /// As [`Namespace::id_ttl_seconds`](dkc_types::namespace::Namespace::id_ttl_seconds).
    pub id_ttl_seconds: u32,
    /// Whether it is [metered](dkc_types::metering).
    pub is_metered: bool,
    /// As [`Namespace::is_one_shard`](dkc_types::namespace::Namespace::is_one_shard).
    pub is_one_shard: bool,
    /// Whether an existing namespace may have other bounds, retention, id TTL and zone, and may be spread. It keeps them.
    pub accepts_changes: bool,
    /// The rules of the zone, as in a backup. With `None`, the node that gets the request reads its tz database.
    pub offsets: Option<UtcOffsets>,
}

impl CreateCalendar {
    /// Stands for [`CalendarUnit::default_retention`] if the namespace is new. With this value, `create_calendar` accepts
    /// any retention of an existing namespace.
    pub const DEFAULT_RETENTION: u32 = u32::MAX;

    /// A namespace without bounds, with the default retention.
    #[must_use]
    pub fn new(name: &str, unit: CalendarUnit, zone: &str) -> CreateCalendar {
        let name = name.to_owned();
        let zone = zone.to_owned();
        let kept = CreateCalendar::DEFAULT_RETENTION;
        CreateCalendar {
            name,
            unit,
            zone,
            kept,
            bounds: Bounds::NONE,
            id_ttl_seconds: EVENT_TTL_SECONDS_DEFAULT,
            is_metered: false,
            is_one_shard: false,
            accepts_changes: false,
            offsets: None,
        }
    }

    /// The call as it is sent: with a number of periods instead of [`CreateCalendar::DEFAULT_RETENTION`].
    #[doc(hidden)]
    pub fn with_retention(self) -> CreateCalendar {
        let kept = if self.kept == Self::DEFAULT_RETENTION { self.unit.default_retention() } else { self.kept };
        CreateCalendar { kept, ..self }
    }

    /// Whether it has a setting that servers before 0.12.0 would ignore. It is then sent with another number.
    pub(crate) fn has_newer_settings(&self) -> bool {
        self.is_metered || self.id_ttl_seconds != EVENT_TTL_SECONDS_DEFAULT
    }

    /// A namespace with exactly this calendar.
    #[must_use]
    pub fn restoring(
        name: &str,
        bounds: Bounds,
        Calendar { unit, kept, zone, offsets, .. }: &Calendar,
    ) -> CreateCalendar {
        CreateCalendar { kept: *kept, bounds, offsets: Some(offsets.clone()), ..CreateCalendar::new(name, *unit, zone) }
    }
}

/// Gives a calendar another time zone, or the newest rules of its zone. They apply after the next period.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SetZone {
    /// The namespace.
    pub id: NamespaceId,
    /// The name of the time zone.
    pub zone: String,
    /// As [`CreateCalendar::offsets`].
    pub offsets: Option<UtcOffsets>,
    /// A random number that all attempts share. The client library replaces 0 with one.
    pub nonce: u64,
    /// The cluster's time, or 0 if it is unknown. The gateway sets it.
    #[doc(hidden)]
    pub time: UnixSeconds,
}

impl SetZone {
    /// The server reads the rules of the zone.
    #[must_use]
    pub fn new(id: NamespaceId, zone: &str) -> SetZone {
        SetZone { id, zone: zone.to_owned(), offsets: None, nonce: 0, time: UnixSeconds(0) }
    }
}

/// Reads a namespace with its calendar.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribeNamespace(pub NamespaceId);

impl Control for CreateCalendar {
    type Reply = NamespaceInfo;
}

impl Control for SetZone {
    type Reply = NamespaceInfo;
}

impl Control for DescribeNamespace {
    type Reply = NamespaceInfo;
}

impl Payload for CreateCalendar {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let args = fb::CreateCalendarArgs {
            name: Some(builder.create_string(&self.name)),
            unit: fb::CalendarUnit(self.unit as u8),
            zone: Some(create_zone(&mut builder, &self.zone, self.offsets.as_ref())),
            kept: self.kept,
            minimum: self.bounds.minimum,
            maximum: self.bounds.maximum,
            accepts_changes: self.accepts_changes,
            id_ttl_seconds: self.id_ttl_seconds,
            is_metered: self.is_metered,
            is_one_shard: self.is_one_shard,
        };
        let table = fb::CreateCalendar::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<CreateCalendar, PayloadError> {
        let table: fb::CreateCalendar<'_> = root(bytes, 2)?;
        let (zone, offsets) = decode_zone(table.zone())?;
        Ok(CreateCalendar {
            name: namespaces::checked_name(Some(table.name()))?,
            unit: decode_unit(table.unit())?,
            zone,
            kept: table.kept(),
            bounds: Bounds { minimum: table.minimum(), maximum: table.maximum() },
            id_ttl_seconds: table.id_ttl_seconds(),
            is_metered: table.is_metered(),
            is_one_shard: table.is_one_shard(),
            accepts_changes: table.accepts_changes(),
            offsets,
        })
    }
}

impl Payload for SetZone {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let zone = Some(create_zone(&mut builder, &self.zone, self.offsets.as_ref()));
        let args = fb::SetZoneArgs { namespace: self.id.0, zone, nonce: self.nonce, time: self.time.0 };
        let table = fb::SetZone::create(&mut builder, &args);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<SetZone, PayloadError> {
        let table: fb::SetZone<'_> = root(bytes, 2)?;
        let (zone, offsets) = decode_zone(table.zone())?;
        let nonce = table.nonce();
        if nonce == 0 {
            return Err(PayloadError::malformed("a change of a namespace needs a random nonce other than 0"));
        }
        Ok(SetZone { id: NamespaceId(table.namespace()), zone, offsets, nonce, time: UnixSeconds(table.time()) })
    }
}

impl Payload for DescribeNamespace {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let table = fb::DescribeNamespace::create(&mut builder, &fb::DescribeNamespaceArgs { namespace: self.0.0 });
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<DescribeNamespace, PayloadError> {
        Ok(DescribeNamespace(NamespaceId(root::<fb::DescribeNamespace<'_>>(bytes, 1)?.namespace())))
    }
}

impl Payload for NamespaceInfo {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let table = create_info(&mut builder, self);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<NamespaceInfo, PayloadError> {
        decode_info(root(bytes, INFO_TABLES_MAX)?)
    }
}

pub(super) fn create_info<'a>(
    builder: &mut FlatBufferBuilder<'a>,
    info: &NamespaceInfo,
) -> WIPOffset<fb::NamespaceInfo<'a>> {
    let args = fb::NamespaceInfoArgs {
        settings: Some(namespaces::create_namespace(builder, &info.namespace)),
        calendar: info.calendar.as_ref().map(|calendar| create_calendar(builder, info.namespace.id, calendar)),
    };
    fb::NamespaceInfo::create(builder, &args)
}

pub(super) fn decode_info(table: fb::NamespaceInfo<'_>) -> Result<NamespaceInfo, PayloadError> {
    let calendar = table.calendar().map(decode_calendar).transpose()?;
    Ok(NamespaceInfo::new(namespaces::decode_namespace(table.settings())?, calendar))
}

/// For backups, and between nodes.
impl Payload for Calendars {
    fn encode(&self) -> Vec<u8> {
        let mut builder = FlatBufferBuilder::new();
        let table = create_list(&mut builder, self);
        finish(builder, table)
    }

    fn decode(bytes: &[u8]) -> Result<Calendars, PayloadError> {
        decode_list(root(bytes, 1 + 2 * CALENDARS_MAX)?)
    }
}

pub(super) fn create_list<'a>(builder: &mut FlatBufferBuilder<'a>, all: &Calendars) -> WIPOffset<fb::CalendarList<'a>> {
    let tables: Vec<_> = all.iter().map(|(id, calendar)| create_calendar(builder, *id, calendar)).collect();
    let args = fb::CalendarListArgs { calendars: Some(builder.create_vector(&tables)) };
    fb::CalendarList::create(builder, &args)
}

pub(super) fn decode_list(table: fb::CalendarList<'_>) -> Result<Calendars, PayloadError> {
    if table.calendars().len() > CALENDARS_MAX {
        return Err(PayloadError::too_large("calendars", table.calendars().len(), CALENDARS_MAX));
    }
    table.calendars().iter().map(|one| Ok((NamespaceId(one.namespace()), decode_calendar(one)?))).collect()
}

fn create_calendar<'a>(
    builder: &mut FlatBufferBuilder<'a>,
    id: NamespaceId,
    Calendar { unit, kept, zone, offsets, .. }: &Calendar,
) -> WIPOffset<fb::Calendar<'a>> {
    let unit = fb::CalendarUnit(*unit as u8);
    let zone = Some(create_zone(builder, zone, Some(offsets)));
    fb::Calendar::create(builder, &fb::CalendarArgs { namespace: id.0, unit, kept: *kept, zone })
}

fn decode_calendar(table: fb::Calendar<'_>) -> Result<Calendar, PayloadError> {
    let (zone, offsets) = decode_zone(table.zone())?;
    let offsets = offsets.ok_or_else(|| PayloadError::malformed("a calendar has no offsets"))?;
    Ok(Calendar::new(decode_unit(table.unit())?, table.kept(), &zone, offsets))
}

fn decode_unit(unit: fb::CalendarUnit) -> Result<CalendarUnit, PayloadError> {
    let text = || format!("this version does not know calendar unit {}; upgrade it", unit.0);
    CalendarUnit::from_u8(unit.0).ok_or_else(|| PayloadError { code: ErrorCode::Unsupported, text: text() })
}

fn create_zone<'a>(
    builder: &mut FlatBufferBuilder<'a>,
    name: &str,
    offsets: Option<&UtcOffsets>,
) -> WIPOffset<fb::TimeZone<'a>> {
    let changes = offsets.map(UtcOffsets::changes);
    let args = fb::TimeZoneArgs {
        name: Some(builder.create_string(name)),
        times: changes.map(|all| builder.create_vector_from_iter(all.iter().map(|(time, _)| *time))),
        offsets: changes.map(|all| builder.create_vector_from_iter(all.iter().map(|(_, offset)| *offset))),
    };
    fb::TimeZone::create(builder, &args)
}

fn decode_zone(table: fb::TimeZone<'_>) -> Result<(String, Option<UtcOffsets>), PayloadError> {
    let name = table.name();
    if name.len() > TIME_ZONE_NAME_BYTES_MAX {
        return Err(PayloadError::too_large("bytes of a time zone's name", name.len(), TIME_ZONE_NAME_BYTES_MAX));
    }

    // The name becomes part of a path. Files such as `localtime` and `right/UTC` are no zones.
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"/_+-".contains(&byte);
    if !name.starts_with(|first: char| first.is_ascii_uppercase()) || !name.bytes().all(is_allowed) {
        let text = format!("{name:?} is not the name of a time zone; use a name such as Europe/Berlin or UTC");
        return Err(PayloadError { code: ErrorCode::Refused, text });
    }

    let Some(times) = table.times() else { return Ok((name.to_owned(), None)) };
    let offsets = table.offsets().unwrap_or_default();
    expect_length("offsets", offsets.len(), times.len())?;
    let invalid = || PayloadError::malformed("the offsets of a time zone are invalid");
    Ok((name.to_owned(), Some(UtcOffsets::new(times.iter().zip(offsets.iter())).ok_or_else(invalid)?)))
}
