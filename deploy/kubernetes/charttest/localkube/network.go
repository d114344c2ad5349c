package localkube

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"strings"
	"time"

	"golang.org/x/net/dns/dnsmessage"
	core "k8s.io/api/core/v1"
	discovery "k8s.io/api/discovery/v1"
)

const resolvConf = "nameserver " + dnsIP + "\nsearch " + domain + " svc.cluster.local cluster.local\noptions ndots:5\n"

// createNetwork creates a bridge for the pods, and makes all Service addresses local.
func (c *Cluster) createNetwork() {
	c.check(files{"resolv.conf": []byte(resolvConf)}.write(c.dir))
	c.check(shell(`
		ip link set lo up
		ip link add name pods address 02:00:00:00:00:01 up type bridge
		ip address add $1/16 dev pods
		ip route add local $2 dev lo
		mkdir -p /run/netns
		mount -t tmpfs none /run/netns
		mount --bind "$3" /etc/resolv.conf`, hostIP, serviceRange, c.path("resolv.conf")))
}

// attach creates a network namespace that is named after its address.
func attach(ip string) error {
	return shell(`
		ip netns add $1
		ip link add name $1 up master pods type veth peer name eth0 netns $1
		nsenter --net=/run/netns/$1 sh -ec "
			ip link set lo up
			ip link set eth0 up
			ip address add $1/16 dev eth0
			ip route add default via $2"`, ip, hostIP)
}

func detach(ip string) error { return shell("ip netns delete $1", ip) }

// services stands in for cluster DNS and kube-proxy. Like them, it follows EndpointSlices.
type services struct {
	*Cluster
	services  *cache[core.Service]
	slices    *cache[discovery.EndpointSlice]
	listening map[string]bool // by address
}

func startServices(c *Cluster) {
	s := &services{
		Cluster: c, listening: map[string]bool{apiIP + ":443": true},
		services: watch[core.Service](c, coreAPI+"services"),
		slices:   watch[discovery.EndpointSlice](c, "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"),
	}
	conn, err := net.ListenPacket("udp", dnsIP+":53")
	c.check(err)
	c.closeAtEnd(conn)
	c.reconcile("DNS", func() error { return s.serveDNS(conn) })
	c.reconcile("proxy", s.listen)
}

func (c *Cluster) closeAtEnd(closer io.Closer) {
	context.AfterFunc(c.t.Context(), func() { _ = closer.Close() })
}

// ready returns the ready endpoints of a Service, and their ports by name.
func (s *services) ready(service string) (endpoints []discovery.Endpoint, ports map[string]int32) {
	ports = map[string]int32{}
	for _, slice := range s.slices.all() {
		if slice.Labels[discovery.LabelServiceName] != service {
			continue
		}
		for _, port := range slice.Ports {
			ports[*port.Name] = *port.Port
		}
		for _, endpoint := range slice.Endpoints {
			if *endpoint.Conditions.Ready {
				endpoints = append(endpoints, endpoint)
			}
		}
	}
	return endpoints, ports
}

func (s *services) resolve(name string) (ips []string) {
	for _, service := range s.services.all() {
		full := service.Name + "." + domain + "."
		if name == full && service.Spec.ClusterIP != core.ClusterIPNone {
			return service.Spec.ClusterIPs
		}
		endpoints, _ := s.ready(service.Name)
		for _, endpoint := range endpoints {
			if name == full || endpoint.Hostname != nil && name == *endpoint.Hostname+"."+full {
				ips = append(ips, endpoint.Addresses...)
			}
		}
	}
	return ips
}

func (s *services) serveDNS(conn net.PacketConn) error {
	for packet := make([]byte, 1500); ; {
		n, from, err := conn.ReadFrom(packet)
		if err != nil {
			return err
		}
		var m dnsmessage.Message
		if m.Unpack(packet[:n]) != nil || len(m.Questions) != 1 {
			continue
		}
		question := m.Questions[0]
		m.Response, m.Authoritative, m.RCode = true, true, dnsmessage.RCodeNameError
		for _, ip := range s.resolve(strings.ToLower(question.Name.String())) {
			m.RCode = dnsmessage.RCodeSuccess
			if question.Type == dnsmessage.TypeA {
				m.Answers = append(m.Answers, dnsmessage.Resource{
					Header: dnsmessage.ResourceHeader{Name: question.Name, Class: question.Class},
					Body:   &dnsmessage.AResource{A: netip.MustParseAddr(ip).As4()},
				})
			}
		}
		answer, err := m.Pack()
		if err != nil {
			return err
		}
		_, _ = conn.WriteTo(answer, from) // the pod may be gone
	}
}

func (s *services) listen() error {
	for _, service := range s.services.all() {
		for _, port := range service.Spec.Ports {
			addr := fmt.Sprint(service.Spec.ClusterIP, ":", port.Port)
			if service.Spec.ClusterIP == core.ClusterIPNone || s.listening[addr] {
				continue
			}
			listener, err := net.Listen("tcp", addr)
			if err != nil {
				return err
			}
			s.listening[addr] = true
			s.closeAtEnd(listener)
			s.workers.Go(func() {
				for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
					s.workers.Go(func() { s.forward(conn, service, port.Name) })
				}
			})
		}
	}
	return nil
}

func (s *services) forward(client net.Conn, service *core.Service, port string) {
	defer client.Close()
	endpoints, ports := s.ready(service.Name)
	current := s.services.all()[service.Name]
	if len(endpoints) == 0 || current == nil || current.Spec.ClusterIP != service.Spec.ClusterIP {
		return
	}
	server, err := net.DialTimeout("tcp", fmt.Sprint(endpoints[rand.N(len(endpoints))].Addresses[0], ":", ports[port]), 10*time.Second)
	if err != nil {
		return
	}
	s.closeAtEnd(server)
	s.workers.Go(func() {
		defer server.Close()
		_, _ = io.Copy(server, client)
	})
	_, _ = io.Copy(client, server)
}
