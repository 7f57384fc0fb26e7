// Package handover lets a FUSE mount outlive the process that serves it.
//
// A mount exists as long as some process has its /dev/fuse descriptor open. A [Keeper] is a small
// process that holds this descriptor and the mount's state, an [Area]; together they form a
// [Session]. A server uses a [Client] to deposit and acquire sessions.
//
// The keeper passes sessions on only after the previous server has disconnected, so two servers
// never read the same mount. It aborts a mount that stays unserved, so that readers do not block
// forever.
//
// The keeper never accesses a mount or interprets an Area, and this package has few dependencies,
// so the keeper rarely needs an upgrade.
package handover
