package controller

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	driver "github.com/shardwell/shardwell/deploy/csi"
	"github.com/shardwell/shardwell/internal/api/kubernetes"
	"github.com/shardwell/shardwell/internal/config"
)

// An ID is a prefix followed by the digest of the requested name.
const snapshotIDPrefix = "shardwell-snapshot-"

var digestPattern = regexp.MustCompile(`^[0-9a-f]{32}$`)

// A source holds the inputs to the authorization of a volume. It contains no credentials.
type source struct {
	Namespace  string            `json:"namespace"`
	Attributes map[string]string `json:"attributes"`
	MountFlags []string          `json:"mountFlags,omitempty"`
	Secret     Ref               `json:"secret,omitzero"`

	// URI and Endpoint record where the volume was when it was created, so that a changed Secret cannot redirect an
	// operation such as a deletion.
	URI      string `json:"uri,omitempty"`
	Endpoint string `json:"endpoint,omitempty"`
}

type volumeRecord struct {
	source
	ID            string `json:"id"`
	Name          string `json:"name"`    // of the PersistentVolume
	Request       string `json:"request"` // digest of the arguments of CreateVolume
	CapacityBytes int64  `json:"capacityBytes"`
	DeleteObjects bool   `json:"deleteObjects,omitempty"`
	// Topologies holds label sets. A node must match one of them. If it is empty, every node with the driver qualifies.
	Topologies []map[string]string `json:"topologies,omitempty"`

	Tuning  config.Tuning `json:"tuning,omitzero"`   // changes since creation
	Version int64         `json:"version,omitempty"` // of Tuning
}

// A snapshotRecord describes a snapshot or a group snapshot. Member i has the ID "ID.i".
type snapshotRecord struct {
	ID      string    `json:"id"`
	Name    string    `json:"name"`
	Group   bool      `json:"group,omitempty"`
	Created time.Time `json:"created"`
	Members []member  `json:"members"` // sorted by VolumeID
}

type member struct {
	source
	VolumeID string `json:"volumeID"`
	Manifest string `json:"manifest"` // s3://BUCKET/KEY@ID
}

// at returns a read-only source for another URI with the same endpoint and credentials.
func (src source) at(uri string) source {
	src.Attributes = maps.Clone(src.Attributes)
	for _, key := range []string{"bucketName", "prefix", "snapshot", "writable", "archive"} {
		delete(src.Attributes, key)
	}
	src.Attributes["uri"], src.URI = uri, uri
	return src
}

// authorize applies the current policy to src and its current Secret.
func (s *Service) authorize(ctx context.Context, src source) (a kubernetes.Access, err error) {
	var secret map[string]string
	attributes := maps.Clone(src.Attributes)
	attributes["mountOptions"] += "," + strings.Join(src.MountFlags, ",")
	if src.Secret != (Ref{}) {
		secret, err = s.Tenants.Secret(ctx, src.Secret)
		if err != nil {
			return a, fmt.Errorf("read Secret %s/%s: %w", src.Secret.Namespace, src.Secret.Name, err)
		}
	}
	a, err = driver.Admit(s.Policy, src.Namespace, attributes, secret)
	if err != nil {
		return a, err
	}
	if src.URI != "" && (a.URI != src.URI || a.Endpoint() != src.Endpoint) {
		return kubernetes.Access{}, preconditionf(
			"the data is in %s at endpoint %q, but the Secret and class select %s at %q", src.URI, src.Endpoint, a.URI,
			a.Endpoint())
	}
	return a, nil
}

// load returns a record, or an error with the code NotFound.
func load[T any](ctx context.Context, store Store, prefix, id string) (record T, err error) {
	if id == "" {
		return record, invalidf("the volume or snapshot ID is missing")
	}
	if rest, ok := strings.CutPrefix(id, prefix); !ok || !digestPattern.MatchString(rest) {
		return record, status.Errorf(codes.NotFound, "%q was not dynamically provisioned by %s", id, driver.DriverName)
	}
	data, err := store.Get(ctx, id)
	if errors.Is(err, ErrNotFound) {
		return record, status.Errorf(codes.NotFound, "%s does not exist", id)
	}
	if err == nil {
		err = json.Unmarshal(data, &record)
	}
	return record, storeError(id, err)
}

func loadAll[T any](ctx context.Context, store Store, prefix string) ([]T, error) {
	all, err := store.List(ctx, prefix)
	records := make([]T, len(all))
	for i, data := range all {
		err = errors.Join(err, json.Unmarshal(data, &records[i]))
	}
	return records, storeError(prefix+"*", err)
}

func (s *Service) loadVolume(ctx context.Context, id string) (volumeRecord, error) {
	return load[volumeRecord](ctx, s.Store, driver.VolumeIDPrefix, id)
}

func (s *Service) save(ctx context.Context, id string, record any) error {
	data, err := json.MarshalIndent(record, "", "  ")
	if err == nil {
		err = s.Store.Put(ctx, id, data)
	}
	return storeError(id, err)
}

// storeError uses the code Unavailable, which tells the sidecars that the outcome is unknown.
func storeError(id string, err error) error {
	if err == nil {
		return nil
	}
	return status.Errorf(codes.Unavailable, "record %s: %v", id, err)
}
