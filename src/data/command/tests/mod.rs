//! Tests that cover all commands at once.

mod golden;
