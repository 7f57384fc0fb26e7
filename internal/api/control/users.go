package control

import (
	"context"
	"fmt"
	"net"
	"slices"

	"google.golang.org/grpc"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/api/control/controlpb"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/internal/objects"
	"github.com/shardwell/shardwell/internal/observe/contents"
	"github.com/shardwell/shardwell/internal/observe/doctor"
	"github.com/shardwell/shardwell/internal/report"
)

// Users configures the API for unprivileged users, meaning everyone except root and the user that runs the node. Each
// such user is a tenant; see docs/design/security.md. All fields except Budget are required.
type Users struct {
	Node UserNode
	// Listener comes from [ListenShared].
	Listener net.Listener
	// Allows reports whether a user may use the node at all.
	Allows func(uid uint32) bool
	// Admit checks a mount request against the administrator's policy. The request's Caller is already set. Admit
	// returns the request for the node to perform, with the user as its tenant.
	Admit func(mount.Request) (mount.Request, error)
	// Budget is charged for each user's connections and calls.
	Budget *budget.Budget
}

// A UserNode is the API for local users. Directories are clean absolute paths, and the node follows no
// symbolic links in them.
type UserNode interface {
	DirWarmer
	// TeamsOf returns the tenants of the teams whose pins the user may manage.
	TeamsOf(user *fuse.User) []string
	// Mount is [Node.Mount].
	Mount(ctx context.Context, req mount.Request) (mount.Reply, error)
	// UmountFor unmounts dir like [Node.Umount], but returns [auth.ErrRefused] unless the mount belongs to user.
	UmountFor(ctx context.Context, user *fuse.User, dir string) error
	// RenewFor replaces a mount's credentials like [Node.Renew], but only if the mount belongs to the user uid.
	RenewFor(ctx context.Context, uid uint32, dir string, previous, next auth.Credentials) error
	// StatusFor returns the node's status like [Node.Status], but omits the data of tenants other than the user uid.
	StatusFor(ctx context.Context, uid uint32) (*report.Status, error)
	// ContentsFor is [Node.Contents] for the user's own data. Like RefreshFor and DoctorFor, it accepts a path in a
	// mount that the user can read, or a URI that the user has mounted on this node.
	ContentsFor(
		ctx context.Context, user *fuse.User, req contents.Request, progress func(*report.ScanProgress) error,
	) (*report.Contents, error)
	// RefreshFor is [Node.Refresh] for the copy that the mount reads.
	RefreshFor(ctx context.Context, user *fuse.User, dirOrURI string) (objects.RefreshResult, error)
	// DoctorFor checks the user's mounts with their own credentials; see [doctor.DiagnoseMounts].
	DoctorFor(ctx context.Context, user *fuse.User, req doctor.Request) (*report.Diagnosis, error)
}

// userMethods lists the methods that a user may call. userHandlers implements no others.
var userMethods = []string{
	controlpb.Control_Contents_FullMethodName,
	controlpb.Control_Doctor_FullMethodName,
	controlpb.Control_Mount_FullMethodName,
	controlpb.Control_Refresh_FullMethodName,
	controlpb.Control_Renew_FullMethodName,
	controlpb.Control_Settings_FullMethodName,
	controlpb.Control_Status_FullMethodName,
	controlpb.Control_Umount_FullMethodName,
	controlpb.Warm_ApplyToDir_FullMethodName,
	controlpb.Warm_Dir_FullMethodName,
	controlpb.Warm_ReleasePins_FullMethodName,
}

const notAdmittedRemedy = "run as root, ask the administrator to add this user to the node's --allow-users, " +
	"or set --control-socket to run a private node outside the cluster"

// userHandlers implements the gRPC services for users.
type userHandlers struct {
	controlpb.UnimplementedControlServer
	controlpb.UnimplementedWarmServer
	*Users
	server *Server
}

// call runs handle if the user may call method and has the resources for it.
func (h *userHandlers) call(ctx context.Context, method string, handle func() error) error {
	caller, ok := callerFrom(ctx)
	switch {
	case !ok || !h.Allows(caller.UID):
		return toWire(refusal(fmt.Sprintf("user %d may not use this node: %s", caller.UID, notAdmittedRemedy)))
	case !slices.Contains(userMethods, method):
		return toWire(refusal("only root may do this on a shared node: " +
			"other users can run mount, umount, status, du, doctor, refresh DIR and warm DIR"))
	}
	// A call can outlast its connection, for example on an unresponsive file server.
	charge, ok := h.charge(caller.UID)
	if !ok {
		return toWire(fmt.Errorf("user %d has too many requests in progress: %w", caller.UID, budget.ErrExhausted))
	}
	defer charge.Close()
	h.server.log.Debug("control", "method", method, "uid", caller.UID, "pid", caller.PID)
	return handle()
}

func (h *userHandlers) interceptUnary(
	ctx context.Context, in any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler,
) (reply any, err error) {
	err = h.call(ctx, info.FullMethod, func() (err error) {
		reply, err = handler(ctx, in)
		return err
	})
	return reply, err
}

func (h *userHandlers) interceptStream(
	service any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler,
) error {
	return h.call(stream.Context(), info.FullMethod, func() error { return handler(service, stream) })
}

// checkUserCredentials refuses web identity credentials, with which a user could make the node call any server.
// Commands exchange such tokens for keys themselves.
func checkUserCredentials(c auth.Credentials) error {
	if c.WebIdentityToken != "" || c.RoleARN != "" || c.STSEndpoint != "" {
		return refusal("a shared node accepts keys, but no web identity token")
	}
	return nil
}

func (h *userHandlers) Mount(ctx context.Context, in *controlpb.MountRequest) (*controlpb.MountReply, error) {
	info, _ := callerInfoFrom(ctx)
	if in.GetTenant() != "" || in.GetTenantDir() != "" || in.GetTenantVolume() != "" {
		return nil, toWire(refusal("only root may mount for a tenant"))
	}
	req := mount.Request{
		URI: in.GetUri(), Dir: in.GetDir(), Options: in.GetOptions(), Caller: info.caller, Groups: info.groups,
		Credentials: DecodeCredentials(in.GetCredentials()),
	}
	if err := checkDir(req.Dir); err != nil {
		return nil, toWire(err)
	}
	if err := checkUserCredentials(req.Credentials); err != nil {
		return nil, toWire(err)
	}
	req, err := h.Admit(req)
	if err != nil {
		return nil, toWire(refusal(err.Error()))
	}
	reply, err := h.Node.Mount(ctx, req)
	if err != nil {
		return nil, toWire(err)
	}
	return &controlpb.MountReply{Source: reply.Source, Existing: reply.Existing, Warning: reply.Warning}, nil
}

func (h *userHandlers) Renew(ctx context.Context, in *controlpb.RenewRequest) (*controlpb.RenewReply, error) {
	caller, _ := callerFrom(ctx)
	next := DecodeCredentials(in.GetNext())
	if err := checkUserCredentials(next); err != nil {
		return nil, toWire(err)
	}
	err := h.Node.RenewFor(ctx, caller.UID, in.GetDir(), DecodeCredentials(in.GetPrevious()), next)
	return &controlpb.RenewReply{}, toWire(err)
}

func (h *userHandlers) Umount(ctx context.Context, in *controlpb.UmountRequest) (*controlpb.UmountReply, error) {
	return &controlpb.UmountReply{}, toWire(h.Node.UmountFor(ctx, userFrom(ctx), in.GetDir()))
}

func (h *userHandlers) Status(ctx context.Context, _ *controlpb.StatusRequest) (*controlpb.StatusReply, error) {
	caller, _ := callerFrom(ctx)
	st, err := h.Node.StatusFor(ctx, caller.UID)
	if err != nil {
		return nil, toWire(err)
	}
	return &controlpb.StatusReply{Status: report.ToValidUTF8(st)}, nil
}

func (h *userHandlers) Refresh(ctx context.Context, in *controlpb.RefreshRequest) (*controlpb.RefreshReply, error) {
	return encodeRefresh(h.Node.RefreshFor(ctx, userFrom(ctx), in.GetUri()))
}

func (h *userHandlers) Settings(context.Context, *controlpb.SettingsRequest) (*controlpb.SettingsReply, error) {
	if h.server.Settings == nil {
		return nil, toWire(errNoSettings)
	}
	return encodeSettings(h.server.Settings().Public()), nil
}

func (h *userHandlers) Dir(in *controlpb.WarmDirRequest, out controlpb.Warm_DirServer) error {
	return serveWarmDir(h.Node, userFrom(out.Context()), in, out)
}

func (h *userHandlers) ApplyToDir(in *controlpb.DirActionRequest, out controlpb.Warm_ApplyToDirServer) error {
	return serveDirAction(h.Node, userFrom(out.Context()), in, out)
}

func (h *userHandlers) ReleasePins(ctx context.Context, in *controlpb.ReleasePinsRequest) (*warm.Status, error) {
	user := userFrom(ctx)
	owners := append(h.Node.TeamsOf(user), auth.UserName(user.UID))
	if owner := in.GetOwner(); slices.Contains(owners, owner) {
		owners = []string{owner}
	} else if owner != "" {
		return nil, toWire(refusal("only root may release the pins of another user or team"))
	}
	total := new(warm.Status)
	for _, owner := range owners {
		status, err := h.Node.ReleasePins(ctx, owner, in.GetUris())
		if err != nil {
			return nil, toWire(err)
		}
		total.Unpinned += status.GetUnpinned()
		total.RemovedPins = append(total.RemovedPins, status.GetRemovedPins()...)
		total.OtherPins = append(total.OtherPins, status.GetOtherPins()...)
	}
	return total, nil
}

// userFrom returns the caller of the RPC in ctx.
func userFrom(ctx context.Context) *fuse.User {
	info, _ := callerInfoFrom(ctx)
	return &fuse.User{UID: info.caller.UID, GID: info.caller.GID, Groups: info.groups}
}
