package redlock

import "github.com/holdfast-go/holdfast/internal/redis/diagnosis"

// Majority implements [diagnosis.MajorityStore].
func (s *quorumStore) Majority() diagnosis.Majority {
	m := diagnosis.Majority{Maturity: s.maturity, Durable: s.durable, CheckProduct: forgetsScripts, QueuePermissions: queuePermissions}
	for _, t := range s.servers {
		m.Instances = append(m.Instances, diagnosis.Instance{Name: t.name(), Client: t.adapter, Router: t.router})
	}
	return m
}
