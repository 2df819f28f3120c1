//! Schedules and their runs, as tables.
