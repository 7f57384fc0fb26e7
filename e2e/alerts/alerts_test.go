//go:build alerts

package alerts

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func TestDrills(t *testing.T) {
	for name, d := range drills {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d.run(startSite(t, d.cluster))
		})
	}
}

func TestEveryAlertHasADrill(t *testing.T) {
	rule := regexp.MustCompile(`(?s)- alert: Shardwell(\w+).*?severity: (\w+)`)
	var drilled []string
	for _, d := range drills {
		drilled = append(drilled, d.fires...)
	}
	for _, r := range rule.FindAllStringSubmatch(readSource(t, rulesFile), -1) {
		i := slices.IndexFunc(drilled, func(alert string) bool { return strings.HasPrefix(alert, r[1]+" "+r[2]) })
		if i < 0 {
			t.Fatalf("no drill fires %s with the severity %s", r[1], r[2])
		}
		drilled = slices.Delete(drilled, i, i+1) // a second rule of the same name needs its own
	}
}

func (d drill) run(s *site) {
	const history = `last_over_time(ALERTS{alertstate="firing"}[1h])`
	repair := d.fault(s)
	unexpected := history
	var remedies []string
	for _, alert := range d.fires {
		fields := strings.Fields(alert)
		selector := fmt.Sprintf(`last_over_time(ALERTS{alertstate="firing",alertname="Shardwell%s",severity=%q,%s}[1h])`,
			fields[0], fields[1], strings.Join(fields[2:], ","))
		unexpected += " unless " + selector
		s.await(alert+" fires", func() bool { return len(s.query(selector)) > 0 })
		output, others := s.diagnose(fields[0])
		s.find(d.names, output)
		remedies = append(remedies, others...)
	}
	repair()
	s.awaitScrapes()
	s.await("all alerts clear", func() bool { return len(s.query("ALERTS")) == 0 })
	for _, alert := range s.query(unexpected) {
		if !slices.Contains(d.mayFire, strings.TrimPrefix(alert.Metric["alertname"], "Shardwell")) {
			s.t.Error("unexpected alert:", alert.Metric)
		}
	}
	if rules := s.get("http://127.0.0.1:9090/api/v1/rules"); strings.Contains(rules, "lastError") {
		s.t.Error("a rule cannot be evaluated:", rules)
	}
	for _, command := range remedies {
		s.sh(command)
	}
}

// diagnose runs those commands of a runbook that only inspect. It returns their output, and the other commands. Bold
// text says what must not be done, and is skipped.
func (s *site) diagnose(alert string) (output string, remedies []string) {
	runbook := s.find(`(?s)## Shardwell`+alert+`\n(.*?)(?:\n## |$)`, readSource(s.t, "docs/alerts.md"))
	runbook = regexp.MustCompile(`(?s)\*\*.*?\*\*`).ReplaceAllString(runbook, "")
	inspects := regexp.MustCompile(`status|doctor|--check`)
	for _, command := range regexp.MustCompile("`(shardwell [^`]+)`").FindAllStringSubmatch(runbook, -1) {
		if inspects.MatchString(command[1]) {
			output += s.sh(command[1] + " || [ $? != 2 ]") // 2 is for an invalid command line
		} else {
			remedies = append(remedies, command[1])
		}
	}
	return output, remedies
}
