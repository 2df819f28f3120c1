//! The table of kinds that the controllers follow, and all that is made from it: what is seen of
//! each (`Watched`), where it is kept (`World`), and what changed by it (`Change`).

use std::sync::{Arc, LazyLock};

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::Resource;
use serde_json::{Error, Value};

use super::index::Index;
use super::pool_access::Confinements;
use super::ranks::Ranks;
use super::{Delta, Seen, Shelf, Stopping};
use crate::model::{
    Address, Agent, Framework, Group, Kept, Meta, Object, Offer, Pool, Reservation, Shapes, Sort,
    Task, Thing, Whole,
};

/// One line for each kind: its shelf in the `World`, its name in `Watched` and `Change`, and what
/// is kept of each object. `Whole<X>` keeps an X as the API serves it.
macro_rules! table {
    ($make:ident) => {
        $make! {
            pools: Pool = Pool,
            frameworks: Framework = Framework,
            tasks: Task = Task,
            groups: Group = Group,
            reservations: Reservation = Reservation,
            offers: Offer = Offer,
            agents: Agent = Agent,
            leases: Lease = Whole<Lease>,
            budgets: Budget = Whole<PodDisruptionBudget>,
            namespaces: Namespace = Whole<Namespace>,
        }
    };
}

/// Makes everything below from the lines of the table.
macro_rules! make {
    ($($shelf:ident: $Name:ident = $Kept:ty,)*) => {
        /// Something was seen of one of the kinds.
        #[derive(Clone, Debug)]
        pub enum Watched {
            $(
                #[doc = concat!("Of a ", stringify!($Name), ".")]
                $Name(Seen<<$Kept as Kept>::Kind>),
            )*
        }

        /// One object changed.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Change {
            $(
                #[doc = concat!("Of a ", stringify!($Name), ".")]
                $Name(Delta<$Kept>),
            )*
        }

        /// Every object as last seen.
        #[derive(Debug, Default)]
        pub struct World {
            $(
                #[doc = concat!("Every ", stringify!($Name), ".")]
                pub $shelf: Shelf<$Kept>,
            )*
            pub(super) index: Index,
            pub(super) ranks: Ranks,
            pub(super) confinements: Confinements,
            /// Tasks whose stop was decided and is not seen yet.
            pub(crate) stopping: Stopping,
            shapes: Shapes,
        }

        impl World {
            /// True once every kind was listed: before, nothing may be concluded from an absence.
            #[must_use]
            pub fn is_complete(&self) -> bool {
                true $(&& self.$shelf.synced())*
            }

            /// The metadata of an object; `None` if it is not there or its kind is not followed.
            #[must_use]
            pub fn meta(&self, thing: &Thing) -> Option<&Meta> {
                $(
                    if is::<$Kept>(&thing.sort) {
                        let key: &<$Kept as Object>::Key = Address::of(&thing.key);
                        return self.$shelf.get(key).map(|object| object.meta());
                    }
                )*
                None
            }

            /// Puts what was seen on its shelf.
            pub(super) fn stow(&mut self, watched: Watched, now_ms: u64) -> Vec<Change> {
                match watched {
                    $(Watched::$Name(seen) => {
                        let deltas = self.$shelf.take(seen, &mut self.shapes, now_ms);
                        deltas.into_iter().map(Change::$Name).collect()
                    })*
                }
            }
        }

        impl Change {
            /// The metadata before and after.
            #[must_use]
            pub fn metas(&self) -> (Option<&Meta>, Option<&Meta>) {
                match self {
                    $(Self::$Name(delta) => {
                        let (old, new) = (delta.old.as_deref(), delta.new.as_deref());
                        (old.map(Object::meta), new.map(Object::meta))
                    })*
                }
            }

            /// The object that changed.
            #[must_use]
            pub fn thing(&self) -> Thing {
                match self {
                    $(Self::$Name(delta) => thing(&**delta.latest()),)*
                }
            }
        }

        impl Watched {
            /// Reads what was seen of the kind of this plural; `None` if that kind is not followed.
            ///
            /// # Errors
            /// When the object is not one of its kind.
            pub fn read(plural: &str, seen: Seen<&Value>) -> Option<Result<Self, Error>> {
                $(
                    if <$Kept as Kept>::Kind::plural(&()) == plural {
                        return Some(seen.read().map(Self::$Name));
                    }
                )*
                None
            }
        }

        /// Shows the follower every kind, in the order of the table.
        pub fn follow_all(follower: &mut impl Follow) {
            $(follower.follow::<$Kept>(Watched::$Name);)*
        }

        /// The resources that are followed, in the order of the table.
        pub static SORTS: LazyLock<Vec<Arc<Sort>>> =
            LazyLock::new(|| vec![$(Arc::new(sort::<$Kept>()),)*]);
    };
}

table!(make);

/// Does something for each kind, such as starting its watch.
pub trait Follow {
    /// `wrap` says of which kind something was seen.
    fn follow<T: Kept>(&mut self, wrap: fn(Seen<T::Kind>) -> Watched);
}

/// Names an object of a kind that is followed.
#[must_use]
pub fn thing<T: Kept>(object: &T) -> Thing {
    let known = SORTS.iter().find(|sort| is::<T>(sort));
    Thing {
        sort: known.map_or_else(|| Arc::new(sort::<T>()), Arc::clone),
        key: object.key().full(),
    }
}

fn is<T: Kept>(sort: &Sort) -> bool {
    T::Kind::kind(&()) == sort.kind && T::Kind::group(&()) == sort.group()
}

fn sort<T: Kept>() -> Sort {
    use std::any::TypeId;
    let scope = TypeId::of::<<T::Kind as Resource>::Scope>();
    Sort {
        api_version: T::Kind::api_version(&()).into_owned(),
        kind: T::Kind::kind(&()).into_owned(),
        plural: T::Kind::plural(&()).into_owned(),
        namespaced: scope == TypeId::of::<NamespaceResourceScope>(),
    }
}
