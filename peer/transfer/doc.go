// Package transfer moves the blocks of one chunk between two nodes over HTTP/1.1, and provides the
// authenticated peer port that it shares with gRPC.
//
// The client verifies the index, length and checksum of every block before it delivers the block. Errors from a peer
// still match the sentinel errors of packages objstore and chunk. Neither side queues requests, so this package never
// makes one fetch wait for another. Choosing a member and retrying are left to package peer.
//
// # Protocol
//
//	GET  /v1/blocks/{object}/{first}-{last}   200 with frames, or 421 to redirect to the relay tree
//	GET  /v1/probe/{object}/{first}-{last}    204 with the server's Report in a header
//	POST /v1/origin/{object}/{first}-{last}   204 with the rate of test downloads in a header
//	POST /v1/promote/{object}/{first}-{last}  204; a reader is now waiting for these blocks
//	POST /v1/suspect/{object}/{block}-{block} 204; the block failed its checksum on arrival
//	GET  /v1/ping                             204
//	PUT  /v1/push                             204 once the body is stored; see [Push]
//
// Shardwell-* headers carry the fields of [Request] and the class of an error.
//
// A frame is a 16-byte little-endian header {block, length, CRC32C, flags} followed by the block. Flag 1 means that the
// server had the block when the request arrived. Flag 2 means that the client should count the block as origin traffic
// caused by its request. The server sets flag 2 only if the client sent Shardwell-Cost. Blocks may arrive in any order.
//
// While the server waits for a block, it sends a heartbeat every second. Before the first block, a heartbeat is a 102
// response. Afterwards, it is the empty frame {2³²−1, 0, 0, 0}. If the server fails after the first block, it closes
// the connection.
package transfer
