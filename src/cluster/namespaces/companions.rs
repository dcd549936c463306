//! The companions of metered namespaces. They are created and dropped with their parent, and follow its settings.

use super::Namespaces;
use crate::codec::{DecodeError, Encode, Reader};
use crate::state::ChangeError;
use dkc_mutant::mutant;
use dkc_types::cluster::ClusterChange;
use dkc_types::ids::NamespaceId;
use dkc_types::limits::NAMESPACE_NAME_BYTES_MAX;
use dkc_types::metering::Metering;
use dkc_types::namespace::Namespace;

impl Namespaces {
    /// The companions to create with a new namespace. Its number is already assigned.
    pub(super) fn new_companions(&self, parent: &Namespace) -> Result<Vec<Namespace>, ChangeError> {
        let refused = |why| Err(ChangeError::BadSetting(why));
        let companion = |metering: Metering| match format!("{}{}", parent.name, metering.suffix()) {
            name if name.len() > NAMESPACE_NAME_BYTES_MAX => refused(format!(
                "the name of a metered namespace has at most {} bytes, to leave room for {:?}",
                NAMESPACE_NAME_BYTES_MAX - metering.suffix().len(),
                metering.suffix()
            )),
            name if self.named(&name).is_some() => refused(format!(
                "a metered namespace needs the name {name:?} too, which is taken; drop that namespace, or choose \
                 another name"
            )),
            name => Ok(Namespace { id: metering.id(parent.id), name, metering, ..Namespace::default() }),
        };
        match parent.metering {
            Metering::Off => Ok(Vec::new()),
            Metering::Usage => Metering::COMPANIONS.into_iter().map(companion).collect(),
            Metering::Limits | Metering::TopUps => {
                Err(ChangeError::BadSetting("limits and top-ups are created with their metered namespace".into()))
            }
        }
    }

    /// The numbers of the companions of a namespace; none unless it is metered.
    pub fn companions_of(&self, id: NamespaceId) -> impl Iterator<Item = NamespaceId> + use<> {
        let is_metered = self.find(id).is_some_and(|namespace| namespace.metering == Metering::Usage);
        Metering::COMPANIONS.into_iter().filter(move |_| is_metered).map(move |companion| companion.id(id))
    }

    /// Gives the top-ups of a metered namespace its periods, its calendar and its closing.
    pub(super) fn align_top_ups(&mut self, id: NamespaceId) {
        let parent = self.find(id).filter(|namespace| namespace.metering == Metering::Usage);
        let Some(&Namespace { periods, closing, .. }) = parent else { return };
        let top_ups = Metering::TopUps.id(id);
        for namespace in self.existing.iter_mut().filter(|namespace| namespace.id == top_ups) {
            (namespace.periods, namespace.closing) = (periods, closing);
            if mutant!("top-ups-stay-open") {
                namespace.closing = closing.without_periods();
            }
        }
        let calendar = self.calendars.get(&id).cloned();
        self.calendars.extend(calendar.map(|calendar| (top_ups, calendar)));
    }

    /// Refuses a change of a companion alone.
    pub(super) fn check_not_companion(&self, id: NamespaceId) -> Result<(), ChangeError> {
        match self.find(id).filter(|namespace| namespace.metering.is_companion()) {
            Some(companion) => Err(ChangeError::BadSetting(format!(
                "namespace {:?} belongs to the metered namespace {:?}, and cannot be changed, closed, cleared or \
                 dropped alone; change that namespace, or delete single keys",
                companion.name,
                companion.owner_name()
            ))),
            None => Ok(()),
        }
    }
}

/// The existing namespace that a change is about.
pub(super) fn subject_of(change: &ClusterChange) -> Option<NamespaceId> {
    match *change {
        ClusterChange::ClearNamespace { id, .. }
        | ClusterChange::DropNamespace(id)
        | ClusterChange::DropPlainNamespace(id)
        | ClusterChange::SetNamespace { id, .. }
        | ClusterChange::ChangeClosing { id, .. }
        | ClusterChange::CompleteClosing { id, .. } => Some(id),
        _ => None,
    }
}

/// The first byte of an encoded role.
const KIND: u8 = 107;

/// It precedes a value whose first byte is never `KIND`. [`Metering::Off`] takes no bytes, as below format level 13.
impl Encode for Metering {
    fn put(&self, out: &mut Vec<u8>) {
        if *self != Metering::Off {
            (KIND, *self as u8).put(out);
        }
    }

    fn take(rest: &mut Reader<'_>) -> Result<Metering, DecodeError> {
        if !rest.skip(KIND) {
            return Ok(Metering::Off);
        }
        let role = Metering::of_number(u8::take(rest)?).filter(|role| *role != Metering::Off);
        role.ok_or(DecodeError("unknown role of a namespace in metering"))
    }
}
