// Package objectguard enforces fencing tokens in object stores with conditional writes, such as S3
// and compatible services, Google Cloud Storage and Azure Blob Storage. Implement [Bucket] with
// your store's client and pass it to [New].
//
// Each guarded object starts with a header line that holds its writer's token. A write reads the
// object, compares the tokens, and replaces it with a compare-and-swap, retrying on conflict.
//
// For data that spans several objects, guard a manifest: write the data under unique names first,
// then update the manifest.
//
// # Limitations
//
// Only writes through this package are guarded. Deleting an object discards its token, so write an
// empty body instead.
package objectguard
