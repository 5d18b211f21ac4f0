//! Git sources, the records of their apps, and the verdicts on commits.
