package fleet

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/topology"
	"example.com/kvstore/ring"
)

// A deployment is a cluster with volumes whose members all run, and are named freely.
type deployment struct {
	*testing.T
	epoch   *topology.Epoch
	members map[string]*Member
}

func newDeployment(t *testing.T, owners, standbys string) *deployment {
	ownerIDs := strings.Fields(owners)
	slices.Sort(ownerIDs)
	policy := topology.Policy{Owners: len(ownerIDs), Persistent: true, ReplaceAfter: replaceAfter}
	d := &deployment{T: t, epoch: &topology.Epoch{Number: 1, Policy: policy}, members: map[string]*Member{}}
	var all []topology.Member
	var nodes []ring.Node
	for i, id := range slices.Concat(ownerIDs, strings.Fields(standbys)) {
		nodes = append(nodes, ring.Node{ID: id, Weight: 1})
		all = append(all, topology.Member{Node: nodes[i], UID: uint64(i + 1)})
		status := InstanceStatus{Policy: policy, Weight: 1, Ready: true, Uptime: time.Hour, Missed: UnreachableDurations{}}
		d.members[id] = &Member{Report: topology.Report{Answered: true}, InstanceStatus: status}
	}
	var err error
	d.epoch.Members = all[:len(ownerIDs)]
	d.epoch.Ring, err = ring.New(1, 3, nodes[:len(ownerIDs)])
	require.NoError(t, err)
	d.epoch, err = d.epoch.Admit(all[len(ownerIDs):]...)
	require.NoError(t, err)
	return d
}

func (d *deployment) stop(ids ...string) {
	for _, id := range ids {
		d.members[id].Stop = 1
	}
}

// silence ends an instance, which the others have then missed for the given time.
func (d *deployment) silence(id string, missed time.Duration) {
	gone, _ := d.epoch.Member(id)
	for _, m := range d.members {
		m.Missed[gone.UID] = missed
	}
	*d.members[id] = Member{Silent: true, Report: topology.Report{Dead: missed > briefAbsence}}
	d.members[id].Missed = UnreachableDurations{}
}

// plan returns the members that are to be owners, and the reason for any wait.
func (d *deployment) plan() (owners, waiting string) {
	var members []Member
	for _, m := range d.epoch.Members {
		members = append(members, *d.members[m.ID])
	}
	next, why, err := PlanRoles(d.epoch, members, func([]string) bool { return true })
	require.NoError(d, err)
	d.epoch = cmp.Or(next, d.epoch)
	var ids []string
	for _, st := range d.epoch.Standings {
		if st.Goal.Weight > 0 && !st.Lost {
			ids = append(ids, st.Goal.ID)
		}
	}
	return strings.Join(ids, " "), fmt.Sprint(why)
}

func TestDataStaysWithinItsSet(t *testing.T) {
	const low = "db-0 db-1 db-2"
	for _, c := range []struct {
		name, owners, standbys string
		change                 func(d *deployment)
		want, waiting          string
	}{
		{"shorter names take nothing", "store-1 store-2 store-3", "web-1 web-2 a", func(*deployment) {}, "store-1 store-2 store-3", ""},
		{"nor do lower addresses", "ip-117 ip-118 ip-119", "ip-23", func(*deployment) {}, "ip-117 ip-118 ip-119", ""},
		{"a low pod takes data back", "db-0 db-2 db-117", "db-1", func(*deployment) {}, low, ""},
		{"but not without a volume", "db-0 db-2 db-3", "db-1", func(d *deployment) { d.members["db-1"].Policy.Persistent = false }, "db-0 db-2 db-3", ""},
		{"the owner stays if that pod drops out", "db-0 db-2 db-3", "db-1 a", func(d *deployment) {
			d.plan()
			d.stop("db-1")
		}, "db-0 db-2 db-3", ""},
		{"low pods keep their data", low, "db-3 db-4 web-0 web-1", func(d *deployment) { d.stop("db-1", "db-2") }, low, ""},
		{"high pods hand it down", "db-0 db-3 db-4", "a b db-1 db-2", func(d *deployment) { d.stop("db-3", "db-4") }, low, ""},
		{"but not to too few", "db-0 db-3 db-4", "a b db-1 db-2", func(d *deployment) { d.stop("db-2", "db-3", "db-4") }, "db-0 db-3 db-4", ""},
		{"nor to a pod that is full", "db-0 db-3 db-4", "a b db-1 db-2", func(d *deployment) {
			d.members["db-2"].Unfit = "full"
			d.stop("db-3", "db-4")
		}, "db-0 db-3 db-4", ""},
		{"and they keep it if those stop too", "db-0 db-3 db-4", "a b db-1 db-2", func(d *deployment) {
			d.stop("db-3", "db-4")
			d.plan()
			d.stop("db-1", "db-2")
		}, "db-0 db-3 db-4", ""},
		{"other names hand over to any volume", "app-b2k4x app-m8q7z app-t5w9c", "x y z", func(d *deployment) {
			d.members["x"].Policy.Persistent = false
			d.stop("app-b2k4x", "app-m8q7z")
		}, "app-t5w9c y z", ""},
		{"one low address makes no pods of the others", "ip-140 ip-203 ip-57", "ip-4 ip-93", func(d *deployment) {
			d.stop("ip-140", "ip-203")
		}, "ip-4 ip-57 ip-93", ""},
		{"nor do two", "ip-140 ip-203 ip-4", "ip-5 ip-93", func(d *deployment) { d.stop("ip-140", "ip-203") }, "ip-4 ip-5 ip-93", ""},
		{"a low address hands over too", "ip-203 ip-4 ip-57", "ip-140 ip-93", func(d *deployment) {
			d.stop("ip-203", "ip-4")
		}, "ip-140 ip-57 ip-93", ""},
		{"owners without a volume hand over", "db-0 tmp-1 tmp-2", "db-1 db-2", func(d *deployment) {
			d.members["tmp-1"].Policy.Persistent = false
			d.members["tmp-2"].Policy.Persistent = false
			d.stop("tmp-1", "tmp-2")
		}, low, ""},
		{"a pod that has stopped is not replaced for the next one", low, "web-0", func(d *deployment) {
			d.stop("db-2")
			d.plan()
			d.silence("db-2", 2*urgentReplaceAfter)
			d.stop("db-1")
		}, low, "a standby takes its place once"},
		{"unless lower pods can take over", "db-0 db-3 db-4", "a db-1 db-2", func(d *deployment) {
			d.silence("db-4", 2*urgentReplaceAfter)
			d.stop("db-3")
		}, low, ""},
		{"its own set replaces a dead pod first", "store-0 store-1 store-2", "a store-3", func(d *deployment) {
			d.silence("store-1", 2*replaceAfter)
		}, "store-0 store-2 store-3", ""},
		{"no standby has a volume yet", low, "a", func(d *deployment) {
			d.members["a"].Policy.Persistent = false
			d.silence("db-1", time.Second)
		}, low, "no standby declares a volume"},
		{"and none has one later", low, "a", func(d *deployment) {
			d.members["a"].Policy.Persistent = false
			d.silence("db-1", 2*replaceAfter)
		}, low, "with Options.Persistent and a volume"},
	} {
		t.Run(c.name, func(t *testing.T) {
			d := newDeployment(t, c.owners, c.standbys)
			c.change(d)
			owners, waiting := d.plan()
			require.ElementsMatch(t, strings.Fields(c.want), strings.Fields(owners))
			require.Contains(t, waiting, c.waiting)
			again, _ := d.plan()
			require.Equal(t, owners, again, "the choice stands")
		})
	}
}

func TestOwnersDecideOnPersistent(t *testing.T) {
	d := newDeployment(t, "db-0 db-1 db-2", "web-0 web-1")
	isPersistent := func() bool {
		d.plan()
		return d.epoch.Policy.Persistent
	}
	d.members["web-0"].Policy.Persistent = false
	d.members["db-0"].Policy.Persistent = false
	require.True(t, isPersistent())

	d.members["db-1"].Policy = topology.Policy{}
	d.members["db-2"].Policy = topology.Policy{}
	require.True(t, isPersistent(), "an owner that drops Owners does not give up its volume")

	d.members["db-1"].Policy = d.members["db-0"].Policy
	d.members["db-2"].Policy = d.members["db-0"].Policy
	d.members["web-1"].Policy.ReplaceAfter = time.Hour
	require.False(t, isPersistent(), "the standbys need not agree on anything")
	require.Equal(t, replaceAfter, d.epoch.Policy.ReplaceAfter)
}
