//! `Booking`: resources of an agent that a reservation will hold from a later time. They are not
//! charged. Only tasks that will be gone by then may take them.

use stoa_manifests::resources::Resources;

use super::{AgentAccount, Ledger};
use crate::model::{CachedReservation, ObjectKey, ObjectName, Period};
use crate::time::UnixMillis;

/// What one reservation has planned on one agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Booking {
    pub reservation: ObjectKey,
    pub period: Period,
    pub resources: Resources,
    /// Whether it takes the whole agent.
    pub exclusive: bool,
}

impl Booking {
    pub(crate) fn of(reservation: &CachedReservation) -> Self {
        Self {
            reservation: reservation.key.clone(),
            period: reservation.period(),
            resources: reservation.resources.clone(),
            exclusive: reservation.exclusive,
        }
    }
}

impl AgentAccount {
    /// Returns the bookings on this agent, the earliest first.
    #[must_use]
    pub(crate) fn bookings(&self) -> &[Booking] {
        &self.bookings
    }

    /// Returns the bookings that start while a task is there that is gone at `leaves_at`, or never.
    pub(crate) fn bookings_before(
        &self,
        leaves_at: Option<UnixMillis>,
    ) -> impl Iterator<Item = &Booking> {
        let starts_first = move |booking: &&Booking| {
            leaves_at.is_none_or(|leaves_at| booking.period.start < leaves_at)
        };
        self.bookings.iter().take_while(starts_first)
    }

    /// Returns what such a task must leave free.
    #[must_use]
    pub(crate) fn booked(&self, leaves_at: Option<UnixMillis>) -> Resources {
        let bookings = self.bookings_before(leaves_at);
        Period::ALWAYS.peak(bookings.map(|booking| (booking.period, self.taken_by(booking))))
    }

    /// Returns when such a task and the units that are nominated here are all gone. A nominated unit fits
    /// only while the bookings before its end are free, so no task may enter those meanwhile.
    pub(crate) fn leaves_with_nominees(&self, leaves_at: Option<UnixMillis>) -> Option<UnixMillis> {
        let nominees = self.holds().values().map(|held| held.nominee_leaves_at);
        Some(nominees.fold(leaves_at?, UnixMillis::max))
    }

    /// Returns what one of the bookings keeps from others.
    pub(crate) fn taken_by<'a>(&'a self, booking: &'a Booking) -> &'a Resources {
        if booking.exclusive {
            self.total()
        } else {
            &booking.resources
        }
    }
}

impl Ledger {
    /// Sets or clears the reservation's booking on an agent.
    pub(crate) fn set_booking(
        &mut self,
        agent: &ObjectName,
        reservation: &ObjectKey,
        booking: Option<Booking>,
    ) {
        let mut known = self.account(agent).bookings.iter();
        let known = known.find(|booking| booking.reservation == *reservation);
        if known == booking.as_ref() {
            return;
        }
        let was_booked = known.is_some();
        self.booking_count += usize::from(booking.is_some());
        self.booking_count -= usize::from(was_booked);
        self.update_account(agent, was_booked, |account| {
            account
                .bookings
                .retain(|booking| booking.reservation != *reservation);
            account.bookings.extend(booking);
            account.bookings.sort_by_key(|booking| booking.period.start);
        });
    }

    /// Whether any agent has a booking.
    #[must_use]
    pub(crate) const fn has_bookings(&self) -> bool {
        self.booking_count > 0
    }
}
