//! Stores the objects of a backup repository in a directory or an S3 bucket.
