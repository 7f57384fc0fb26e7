package controller

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/shardwell/shardwell/deploy/api/v1alpha1"
	"github.com/shardwell/shardwell/internal/dataset/warm"
)

// Condition reasons in addition to the phases of package warm.
const (
	reasonNoCredentials = "CredentialsUnavailable"
	reasonNotAllowed    = "NotAllowed"
	reasonInvalid       = "InvalidConfiguration"
	reasonUnverified    = "VerificationFailed"
	reasonListed        = "Listed"
	reasonListFailed    = "ListFailed"
	reasonAdmitted      = "Admitted"
	reasonZonesRefused  = "ZonesRefused"
)

const (
	limitHint       = "the administrator sets it in the chart value controller.namespaceLimits"
	maxMessageBytes = 1024 // the API server's limit for an event
)

var phaseMessages = map[string]string{
	warm.PhasePending:    "listing and verifying the source",
	warm.PhaseWarming:    "loading the data into the cache",
	warm.PhaseCached:     "all requested copies are cached",
	warm.PhaseRestarting: "waiting for restarting nodes to confirm their copies",
	warm.PhaseDataLost: "some copies are missing after an eviction, an overwrite or a change of nodes, " +
		"and will be loaded again",
}

// A rejection is an error that only a user or administrator can correct. The Dataset loses its
// reservation.
type rejection struct{ reason, message string }

func (r *rejection) Error() string { return r.message }

func rejectf(reason, format string, args ...any) error {
	return &rejection{reason, fmt.Sprintf(format, args...)}
}

func setRejected(ds *v1alpha1.Dataset, r *rejection) {
	ds.Status = v1alpha1.DatasetStatus{Conditions: ds.Status.Conditions}
	meta.RemoveStatusCondition(&ds.Status.Conditions, v1alpha1.ConditionRefreshed)
	meta.RemoveStatusCondition(&ds.Status.Conditions, v1alpha1.ConditionZonesAdmitted)
	setCondition(ds, v1alpha1.ConditionReady, metav1.ConditionFalse, r.reason, r.message)
}

// setUnverified records that the nodes have no result yet, or that err prevented a request.
func setUnverified(ds *v1alpha1.Dataset, err error) {
	reason, message := warm.PhasePending, phaseMessages[warm.PhasePending]
	if err != nil {
		reason = reasonUnverified
		message = firstMessage(ds, v1alpha1.ConditionReady, reasonUnverified, err.Error())
	}
	setCondition(ds, v1alpha1.ConditionReady, metav1.ConditionUnknown, reason, message)
}

// wasReady reports whether ds is Ready for its current spec and for the listing that s describes.
func wasReady(ds *v1alpha1.Dataset, s *warm.Status) bool {
	return meta.IsStatusConditionTrue(ds.Status.Conditions, v1alpha1.ConditionReady) &&
		ds.Status.ObservedGeneration == ds.Generation && ds.Status.Objects == s.Objects && ds.Status.Bytes == s.Bytes
}

func setVerified(ds *v1alpha1.Dataset, s *warm.Status) {
	percent := func(cached, wanted int64) int32 { return int32(100 * (float64(cached) / float64(max(1, wanted)))) }
	ds.Status = v1alpha1.DatasetStatus{
		Conditions: ds.Status.Conditions, Objects: s.Objects, Bytes: s.Bytes, Nodes: int32(s.Nodes),
		CachedPercent: min(99, percent(s.CachedBytes, s.WantedBytes)),
	}
	if s.Objects > 0 {
		ds.Status.Size = strings.ReplaceAll(humanize.IBytes(uint64(s.Bytes)), " ", "")
	}
	for _, zone := range slices.Sorted(maps.Keys(s.ZoneWantedBytes)) {
		cached := percent(s.ZoneBytes[zone], s.ZoneWantedBytes[zone])
		ds.Status.Zones = append(ds.Status.Zones, v1alpha1.Zone{Name: zone, Percent: cached})
	}
	ready, message := metav1.ConditionFalse, phaseMessages[s.Phase]
	switch {
	case s.Phase == warm.PhaseCached:
		ready = metav1.ConditionTrue
		ds.Status.CachedPercent = 100
		if len(s.RefusedZones) > 0 {
			message = "the admitted zones have all their copies; the condition ZonesAdmitted names the refused zones"
		}
	case s.Phase == warm.PhaseLimitExceeded:
		message = s.Error
	case s.Error != "":
		message = firstMessage(ds, v1alpha1.ConditionReady, s.Phase, s.Error)
	}
	setCondition(ds, v1alpha1.ConditionReady, ready, s.Phase, message)
	setZonesAdmitted(ds, s)
	if s.ListError == "" {
		setCondition(ds, v1alpha1.ConditionRefreshed, metav1.ConditionTrue, reasonListed,
			"the latest listing of the source succeeded")
	} else {
		message = firstMessage(ds, v1alpha1.ConditionRefreshed, reasonListFailed, s.ListError)
		setCondition(ds, v1alpha1.ConditionRefreshed, metav1.ConditionFalse, reasonListFailed, message)
	}
}

// setZonesAdmitted sets the condition that names the refused zones. It rewrites the message only if those zones or
// their reasons change, because the details include the free space, which changes constantly.
func setZonesAdmitted(ds *v1alpha1.Dataset, s *warm.Status) {
	const condition = v1alpha1.ConditionZonesAdmitted
	if len(s.ZoneWantedBytes) == 0 {
		meta.RemoveStatusCondition(&ds.Status.Conditions, condition)
		return
	}
	if len(s.RefusedZones) == 0 {
		setCondition(ds, condition, metav1.ConditionTrue, reasonAdmitted, "every zone can hold its copies")
		return
	}
	var zones []string
	var details strings.Builder
	for _, z := range s.RefusedZones {
		name := "zone " + cmp.Or(z.Zone, "(none)")
		zones = append(zones, fmt.Sprintf("%s (%s)", name, z.Phase))
		fmt.Fprintf(&details, " In %s, %s.", name, z.Error)
	}
	summary := "not loading " + strings.Join(zones, ", ") + ": add capacity, or select zones with warm.nodeSelector."
	message := firstMessage(ds, condition, reasonZonesRefused, "")
	if !strings.HasPrefix(message, summary) {
		message = summary + details.String()
	}
	setCondition(ds, condition, metav1.ConditionFalse, reasonZonesRefused, message)
}

// firstMessage returns the condition's message if its reason is unchanged, and otherwise message.
// Errors contain request IDs and addresses, which would cause a write for every retry.
func firstMessage(ds *v1alpha1.Dataset, conditionType, reason, message string) string {
	c := meta.FindStatusCondition(ds.Status.Conditions, conditionType)
	if c != nil && c.Reason == reason && c.ObservedGeneration == ds.Generation {
		return c.Message
	}
	return message
}

func setCondition(ds *v1alpha1.Dataset, conditionType string, status metav1.ConditionStatus, reason, message string) {
	ds.Status.ObservedGeneration = ds.Generation
	meta.SetStatusCondition(&ds.Status.Conditions, metav1.Condition{
		Type: conditionType, Status: status, Reason: reason, ObservedGeneration: ds.Generation,
		Message: strings.ToValidUTF8(message[:min(len(message), maxMessageBytes)], ""),
	})
}

// saveStatus writes the status of ds if it differs from that of stored, and records an event for
// each new reason and each new set of refused zones.
func (r *reconciler) saveStatus(ctx context.Context, stored, ds *v1alpha1.Dataset) error {
	if equality.Semantic.DeepEqual(stored.Status, ds.Status) {
		return nil
	}
	if err := r.api.Status().Update(ctx, ds); err != nil {
		return err
	}
	for _, c := range ds.Status.Conditions {
		old := meta.FindStatusCondition(stored.Status.Conditions, c.Type)
		if old != nil && old.Reason == c.Reason && (c.Reason != reasonZonesRefused || old.Message == c.Message) {
			continue
		}
		switch c.Reason {
		case reasonListed, reasonAdmitted, warm.PhasePending:
		case warm.PhaseWarming, warm.PhaseRestarting, warm.PhaseCached:
			r.events.Eventf(ds, nil, corev1.EventTypeNormal, c.Reason, "Warm", "%s", c.Message)
		default:
			r.events.Eventf(ds, nil, corev1.EventTypeWarning, c.Reason, "Warm", "%s", c.Message)
		}
	}
	return nil
}
