//! Checks of the sources, the manual and the dependencies.

pub(crate) mod cited_tests;
pub(crate) mod doc_links;
pub(crate) mod features;
pub(crate) mod fuzz;
pub(crate) mod licences;
pub(crate) mod modules;
