//! Backup repositories in the format of restic, in a directory or an S3 bucket.
