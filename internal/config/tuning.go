package config

// Tuning holds the mount options that can change while a volume is mounted. A zero field leaves
// the option unchanged.
type Tuning struct {
	CachePolicy string `json:"cachePolicy,omitempty"`
	QuotaBytes  int64  `json:"quotaBytes,omitempty"`
	Prefetch    string `json:"prefetch,omitempty"`
}
