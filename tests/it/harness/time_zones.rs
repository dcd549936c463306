//! Time zones, on machines with and without the package tzdata.

use std::path::PathBuf;

use dkc::types::calendar::UTC;
use dkc_testkit::skip;

/// The file from which a server reads a time zone. If it is missing, what needs it is reported as skipped.
pub(crate) fn zone_file(zone: &str) -> Option<PathBuf> {
    let folder = std::env::var_os("TZDIR").filter(|folder| !folder.is_empty());
    let file = folder.map_or("/usr/share/zoneinfo".into(), PathBuf::from).join(zone);
    if !file.exists() {
        skip(format_args!("the time zone {zone} needs tzdata"));
        return None;
    }
    Some(file)
}

/// The zone, or else UTC, which needs no file.
pub(crate) fn zone_or_utc(zone: &str) -> &str {
    zone_file(zone).map_or(UTC, |_| zone)
}
