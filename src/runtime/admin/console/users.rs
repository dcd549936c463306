//! The busiest users of the cluster, for `/console/cluster`: the sum of the rates that each node reports.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::Serialize;

use crate::client::blocking::Survey;
use crate::types::escape::escape;
use crate::types::ids::NodeId;
use crate::types::load::{Load, RefusalReason};
use crate::wire::calls::user_load::UserLoadList;

/// Maximum number of users in a reply.
const USERS_SHOWN_MAX: usize = 10;
/// A longer window began before the page was opened, and says little about the present.
const WINDOW_MICROS_MAX: u64 = 10_000_000;
/// Rates are summed in thousandths, so that many small ones are not lost.
const THOUSANDTHS: u64 = 1_000;

/// `page.js` has the same types.
#[derive(Debug, Default, PartialEq, Serialize)]
pub(super) struct UsersView {
    /// The busiest first.
    busiest: Vec<UserView>,
    /// At least this many further users had any load.
    omitted: usize,
    /// Whether some node has no rates yet.
    is_measuring: bool,
}

/// Rates are per second.
#[derive(Debug, PartialEq, Serialize)]
struct UserView {
    /// Empty for clients without a login.
    name: String,
    requests: f64,
    keys: f64,
    /// Each reason that has occurred.
    refusals: Vec<(&'static str, f64)>,
}

impl UsersView {
    pub(super) fn of(survey: &Survey, lists: &BTreeMap<NodeId, UserLoadList>) -> UsersView {
        let mut view = UsersView::default();
        let mut rates: BTreeMap<&str, Load> = BTreeMap::new();
        let mut users_of_one_node = 0;
        for node in survey.nodes.iter().filter(|node| node.status.is_ok()) {
            match lists.get(&node.node) {
                None => view.is_measuring = true,
                Some(list) if !(1..=WINDOW_MICROS_MAX).contains(&list.window_micros) => view.is_measuring = true,
                Some(list) => {
                    let rate = |count: u64| count.saturating_mul(THOUSANDTHS * 1_000_000) / list.window_micros;
                    for one in &list.users {
                        *rates.entry(&one.user).or_default() += Load::of_counts(one.load.counts().map(rate));
                    }
                    users_of_one_node = users_of_one_node.max(list.users.len() + list.omitted as usize);
                }
            }
        }

        // The users that a node has left out may be in the lists of other nodes.
        let mut rates = Vec::from_iter(rates);
        rates.sort_by_key(|(_, rate)| Reverse(rate.requests.saturating_add(rate.keys)));
        view.busiest = rates.iter().take(USERS_SHOWN_MAX).map(|(name, rate)| UserView::of(name, rate)).collect();
        view.omitted = rates.len().max(users_of_one_node) - view.busiest.len();
        view
    }
}

impl UserView {
    fn of(name: &str, rate: &Load) -> UserView {
        let per_second = |thousandths: u64| thousandths as f64 / THOUSANDTHS as f64;
        let reasons = RefusalReason::ALL.iter().filter(|reason| rate.refusals(**reason) > 0);
        UserView {
            name: escape(name.as_bytes()),
            requests: per_second(rate.requests),
            keys: per_second(rate.keys),
            refusals: reasons.map(|reason| (reason.name(), per_second(rate.refusals(*reason)))).collect(),
        }
    }
}
