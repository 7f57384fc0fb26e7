package objstore

// A Target is the object that a deletion is meant for, as a HEAD has described it. Without a version tag, it says that
// the key had no object.
//
// If the outcome of a request is unknown, the deletion is repeated only while the key has that object. Otherwise the
// repetition could delete a file that was saved after the first request had succeeded.
type Target struct {
	Info
	// IsEarly is set if the HEAD was sent before the program asked for the deletion. Another object under the key then
	// need not be from after the deletion, so a repetition that finds one fails.
	IsEarly bool
}

// AnyObject is the Target of a deletion that is repeated without a check. It suits a key that nobody uses again.
var AnyObject Target
