//! A read-only PostgreSQL-protocol endpoint for the monitoring views.

#![forbid(unsafe_code)]
