//! Prints memory quotas and their use.

use crate::output::shell::quote;
use dkc::client::blocking::QuotaReport;
use dkc::client::blocking::health::QUOTA_REMEDY;
use dkc::client::{Quota, QuotaChange};
use indicatif::HumanBytes;
use serde_json::{Value, json};
use std::io::{self, Write};

/// The change that sets a quota.
pub(crate) fn change_of(quota: &Quota) -> QuotaChange {
    QuotaChange::new(quota.pattern.clone(), Some(quota.size))
}

/// The value of `--memory-quota` that sets a quota, as a shell needs it.
pub(crate) fn argument(quota: &Quota) -> String {
    quote(&change_of(quota).to_string()).into_owned()
}

pub(crate) fn json_of(quota: &Quota) -> Value {
    json!({"pattern": quota.pattern.as_str(), "size": quota.size.to_string()})
}

pub(crate) fn json_of_use(QuotaReport { node, usage, .. }: &QuotaReport) -> Value {
    let mut object = json_of(&usage.quota);
    object["node_number"] = node.0.into();
    object["store"] = usage.store.0.into();
    object["used_bytes"] = usage.used_bytes.into();
    object["max_bytes"] = usage.bytes_max.into();
    object["reached"] = usage.is_reached().into();
    object
}

/// A quota with its use in the fullest store.
pub(crate) fn describe_use(QuotaReport { node, usage, .. }: &QuotaReport) -> String {
    let Quota { pattern, size, .. } = &usage.quota;
    let bytes = format!("{} of {}", HumanBytes(usage.used_bytes), HumanBytes(usage.bytes_max));
    let fullest = format!("{} %, {bytes} in store {} of node {node}", usage.percent(), usage.store);
    format!("{size} for {pattern}: the fullest store uses {fullest}")
}

/// Prints each quota with its use in the fullest store, and below it what to do.
pub(crate) fn write_uses(out: &mut impl Write, quotas: &[QuotaReport]) -> io::Result<()> {
    for report @ QuotaReport { usage, .. } in quotas {
        writeln!(out, "quota      {}", describe_use(report))?;
        if usage.is_reached() {
            writeln!(out, "  QUOTA REACHED: new keys and event ids are refused. {QUOTA_REMEDY}")?;
        } else if usage.is_almost_reached() {
            writeln!(out, "  QUOTA ALMOST REACHED: soon new keys and event ids are refused. {QUOTA_REMEDY}")?;
        }
    }
    Ok(())
}
